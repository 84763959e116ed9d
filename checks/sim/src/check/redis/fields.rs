//! Checks the lives of expiring fields against the true time, and that none returns.

use std::time::Duration;

use super::{CommandFate, RedisHistory, SentCommand, numbers};
use crate::clock::WALL_SKEW;
use crate::workload::redis::fields::FieldIntent;
use crate::workload::redis::intents::Intent;

/// How far a life may be off. One reading of a master's clock sets a deadline, and another judges it. Two
/// more do the same for the object of a hash that ends with the field. A front's estimates add a little.
const MARGIN: Duration = WALL_SKEW.saturating_mul(2).saturating_add(Duration::from_millis(20));

/// What a command has shown of a field: whether it is there. `None` if it has shown nothing.
fn shows(command: &SentCommand, hash: u64, field: usize) -> Option<bool> {
    let Intent::Fields(of, intent) = command.intent else { return None };
    let reply = command.reply().filter(|_| of == hash)?;
    match intent {
        FieldIntent::List => Some(numbers(reply).contains(&(field as i64))),
        FieldIntent::Renew(renewed, _) if renewed == field => Some(numbers(reply) != [-2]),
        _ => None,
    }
}

impl RedisHistory {
    /// Checks what all commands have shown of the field that the command `field` has added.
    pub(super) fn check_field(&self, hash: u64, field: usize, life: u64) -> Result<(), String> {
        let added = &self.commands[field];
        let mut earliest_end = added.began_at + Duration::from_millis(life);
        let mut latest_end = added.ended_at + Duration::from_millis(life);
        let later = || self.commands.iter().enumerate().skip(field);
        // One client sends the renewals, each after the reply to the one before.
        for (_, command) in later() {
            if let Intent::Fields(_, FieldIntent::Renew(renewed, life)) = command.intent
                && renewed == field
                && command.fate != CommandFate::Refused
            {
                let life = Duration::from_millis(life);
                latest_end = latest_end.max(command.ended_at + life);
                if shows(command, hash, field) == Some(true) {
                    earliest_end = earliest_end.max(command.began_at + life);
                }
            }
        }
        let mut first_miss: Option<(usize, &SentCommand)> = None;
        for (number, command) in later().filter(|(_, command)| added.precedes(command)) {
            match shows(command, hash, field) {
                Some(false) if first_miss.is_none_or(|(_, miss)| command.ended < miss.ended) => {
                    first_miss = Some((number, command));
                }
                Some(true) if command.began_at > latest_end + MARGIN => {
                    return Err(format!("command {number} has found its field after its deadline"));
                }
                Some(true) => {
                    if let Some((gone, _)) = first_miss.filter(|(_, miss)| miss.precedes(command)) {
                        return Err(format!(
                            "its field was gone for command {gone}, and has returned for {number}"
                        ));
                    }
                }
                _ => {}
            }
        }
        match first_miss.filter(|(_, miss)| miss.ended_at + MARGIN < earliest_end) {
            Some((number, _)) => Err(format!("command {number} has found its field expired early")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_resp::protocol::Reply;
    use ramkeep_wire::Micros;

    use super::*;

    /// Checks a field that lives for a second, and lists at these milliseconds that have it or not.
    fn check(lists: &[(u64, bool)]) -> Result<(), String> {
        let mut history = RedisHistory::default();
        let field = history.begin(1, Intent::Fields(0, FieldIntent::Add(1_000)));
        history.end(field, Reply::Integer(1));
        for &(millis, has_it) in lists {
            history.now = Micros(millis * 1_000);
            let number = history.begin(1, Intent::Fields(0, FieldIntent::List));
            history.end(number, Reply::list(has_it.then_some(field)));
        }
        history.check(false)
    }

    #[test]
    fn a_field_ends_once_and_near_its_deadline() {
        assert_eq!(check(&[(500, true), (950, false), (2_000, false)]), Ok(()));
        assert_eq!(check(&[(1_050, true), (1_060, false)]), Ok(()));
        assert!(check(&[(500, false)]).unwrap_err().contains("expired early"));
        assert!(check(&[(2_000, true)]).unwrap_err().contains("after its deadline"));
        assert!(check(&[(990, false), (995, true)]).unwrap_err().contains("has returned"));
    }
}
