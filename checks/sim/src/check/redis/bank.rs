//! The check of the bank.
//!
//! # Invariants
//! 1. The balances are exactly those of the transfers that the bank has noted.
//! 2. It has noted every transfer that was acknowledged, also after a power failure, and none that was
//!    refused. Only a fast commit may be lost, with the power.

use std::collections::BTreeSet;

use ramkeep_resp::protocol::Reply;

use super::{RedisHistory, SentCommand, numbers};
use crate::workload::redis::intents::{ACCOUNTS, Intent};

impl RedisHistory {
    pub(super) fn check_bank(
        &self,
        reader: &SentCommand,
        reply: &Reply,
        has_lost: bool,
    ) -> Result<(), String> {
        let all = numbers(reply);
        let (noted, balances) = all.split_at(all.len() - ACCOUNTS as usize);
        let noted = BTreeSet::from_iter(noted.iter().map(|number| *number as usize));
        let mut expected = [0; ACCOUNTS as usize];
        for number in &noted {
            let Some(Intent::Transfer(transfer)) = self.source(*number, reader) else {
                return Err(format!("transfer {number} was not made, and is noted"));
            };
            expected[transfer.from as usize] -= transfer.amount;
            expected[transfer.to as usize] += transfer.amount;
        }
        if balances != expected {
            return Err(format!("the balances are {balances:?} instead of {expected:?}"));
        }
        if has_lost && self.has_fast_commits {
            return Ok(());
        }
        let is_due = |command: &SentCommand| {
            matches!(command.intent, Intent::Transfer(_)) && command.precedes(reader)
        };
        let mut done = self.done();
        match done.find(|(number, command, _)| is_due(command) && !noted.contains(number)) {
            Some((number, ..)) => Err(format!("transfer {number} was acknowledged, and is gone")),
            None => Ok(()),
        }
    }
}
