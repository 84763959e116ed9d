//! Requests whose answer waits for owners to confirm.

use ramkeep_wire::access::Scope;
use ramkeep_wire::coordinator::{Answer, Refused};
use ramkeep_wire::{ListVersion, Micros, TableId};

use crate::command::Principal;
use crate::limits::{CONFIRM_TIMEOUT, MAX_WAITING};
use crate::state::State;

/// The condition that a request waits for.
#[derive(Clone, Debug)]
pub(super) enum WaitCondition {
    /// The end of a drop, so that a new table can take the name.
    NameFree(String, Principal),
    /// A table to be served.
    Served(TableId),
    /// A table to be gone.
    Gone(TableId),
    /// All servers to confirm a server list. The answer gives the rights of the scope, if any.
    Known(ListVersion, Option<Scope>),
}

/// The outcome of a waiting request.
#[derive(Debug)]
pub(super) enum WaitOutcome {
    /// Answer the request.
    Answer(u64, Box<Answer>),
    /// Retry the creation of the table.
    Create(u64, String, Principal),
}

#[derive(Debug)]
struct Waiter {
    token: u64,
    wanted: WaitCondition,
    until: Micros,
}

/// The requests that wait.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    all: Vec<Waiter>,
}

impl Waiting {
    pub(super) fn add(
        &mut self,
        now: Micros,
        token: u64,
        wanted: WaitCondition,
    ) -> Result<(), Refused> {
        if self.all.len() >= MAX_WAITING {
            return Err(Refused::Limit(format!("{MAX_WAITING} requests waiting")));
        }
        self.all.push(Waiter { token, wanted, until: now + CONFIRM_TIMEOUT });
        Ok(())
    }

    /// Removes the requests that are ready or timed out. All servers have list version `known`.
    pub(super) fn settle(
        &mut self,
        now: Micros,
        state: &State,
        known: ListVersion,
    ) -> Vec<WaitOutcome> {
        let mut settled = Vec::new();
        self.all.retain(|waiter| {
            let found = settle(waiter, state, known).or_else(|| {
                let why = "the time that owners have to confirm; ask again".into();
                let late = Answer::Refused(Refused::Limit(why));
                (now >= waiter.until).then_some(WaitOutcome::Answer(waiter.token, Box::new(late)))
            });
            let stays = found.is_none();
            settled.extend(found);
            stays
        });
        settled
    }

    /// Removes all requests and returns their tokens.
    pub(super) fn give_up(&mut self) -> Vec<u64> {
        self.all.drain(..).map(|waiter| waiter.token).collect()
    }

    /// When the first request times out.
    pub(super) fn due(&self) -> Option<Micros> {
        self.all.iter().map(|waiter| waiter.until).min()
    }
}

fn settle(waiter: &Waiter, state: &State, known: ListVersion) -> Option<WaitOutcome> {
    let token = waiter.token;
    let answer = match &waiter.wanted {
        WaitCondition::NameFree(name, _) if state.tables().is_dropping(name) => return None,
        WaitCondition::NameFree(name, by) => {
            return Some(WaitOutcome::Create(token, name.clone(), by.clone()));
        }
        WaitCondition::Served(table) => match state.table(*table) {
            // A table with a crashed owner is answered as it stands: there is nothing to wait for.
            Some(record) if record.is_normal() || record.is_down() => {
                Answer::Table(record.table.clone())
            }
            Some(record) if record.dropping.is_none() => return None,
            _ => Answer::Refused(Refused::NoSuchTable),
        },
        WaitCondition::Gone(table) if state.table(*table).is_some() => return None,
        WaitCondition::Gone(_) => Answer::Dropped,
        WaitCondition::Known(version, _) if known < *version => return None,
        WaitCondition::Known(_, Some(scope)) => Answer::Rights(state.access().on(scope)),
        WaitCondition::Known(_, None) => Answer::Noted,
    };
    Some(WaitOutcome::Answer(token, Box::new(answer)))
}
