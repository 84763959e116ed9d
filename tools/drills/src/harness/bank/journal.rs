//! The entries that the tasks send, and the audit of the balances against their outcomes.

use std::time::SystemTime;

use paxos::rng::SplitMix;

use super::hashes::HASHES;
use crate::harness::workload::AllowedLoss;

/// The initial balance of each account that is not a tally.
pub(crate) const OPENING_BALANCE: i64 = 1_000;
/// The largest amount of a transfer.
const MAX_AMOUNT: u64 = 50;

/// The accounts of a bank, and what its tasks do with them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BankPlan {
    /// The accounts between which amounts move: at least two. The tallies have the numbers after
    /// them.
    pub(crate) accounts: u64,
    pub(crate) tallies_per_task: u64,
    /// One entry in this many has a transfer.
    pub(crate) transfer_one_in: u64,
    pub(crate) seed: u64,
}

/// Changes that take effect together or not at all.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournalEntry {
    pub(super) tally: u64,
    /// Two accounts, each with the amount that it gains.
    pub(super) transfer: Option<[(u64, i64); 2]>,
}

impl JournalEntry {
    /// The accounts that this entry changes, each with its delta. The tally is the first.
    pub(super) fn changes(self) -> impl Iterator<Item = (u64, i64)> {
        [(self.tally, 1)].into_iter().chain(self.transfer.into_iter().flatten())
    }
}

/// What a task has learnt about an entry, and when.
#[derive(Clone, Debug)]
pub(crate) enum EntryOutcome {
    /// The entry was acknowledged, with this new value of its tally.
    Committed(SystemTime, i64),
    /// The entry would have overdrawn an account, and has changed nothing.
    Declined,
    /// The entry may have taken effect despite this error.
    Failed(SystemTime, String),
    /// The task ended without an answer.
    Unknown,
}

/// The result of an audit.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    pub(crate) acknowledged: u64,
    /// Acknowledged entries that the cluster has not kept.
    pub(crate) lost: u64,
    /// Those that it need not keep. They do not count as lost.
    pub(crate) excused: u64,
    /// Entries whose tally showed that an entry had run twice or not at all.
    pub(crate) miscounted: u64,
    pub(crate) failed: u64,
    /// Accounts that are missing, or differ from the sum of the kept entries.
    pub(crate) wrong_balances: u64,
    pub(crate) total_off_by: u64,
}

/// The absolute change in the total of these accounts.
pub(crate) fn total_off_by(balances: &[Option<i64>]) -> u64 {
    balances.iter().map(|found| found.unwrap_or(0) - OPENING_BALANCE).sum::<i64>().unsigned_abs()
}

impl BankPlan {
    pub(super) fn opening_balance(self, account: u64) -> i64 {
        if account < self.accounts { OPENING_BALANCE } else { 0 }
    }

    /// The number of a task's first tally.
    pub(super) fn first_tally(self, task: u64) -> u64 {
        self.accounts + task * self.tallies_per_task
    }

    pub(super) fn entries(self, task: u64) -> impl Iterator<Item = JournalEntry> {
        let mut random = SplitMix(self.seed.rotate_left(32) ^ task);
        std::iter::repeat_with(move || {
            let tally = self.first_tally(task) + random.below(self.tallies_per_task);
            let from = random.below(self.accounts);
            // A transfer within one hash would test less.
            let mut to = from;
            while to % HASHES == from % HASHES {
                to = random.below(self.accounts);
            }
            let amount = 1 + random.below(MAX_AMOUNT) as i64;
            let transfers = random.below(self.transfer_one_in) == 0;
            JournalEntry { tally, transfer: transfers.then_some([(from, -amount), (to, amount)]) }
        })
    }

    /// Compares the balances of all accounts and tallies with the journal of each task.
    pub(crate) fn audit(
        self,
        journals: &[Vec<EntryOutcome>],
        balances: &[Option<i64>],
        may: &AllowedLoss,
    ) -> Audit {
        let mut audit = Audit::default();
        let accounts = 0..balances.len() as u64;
        let mut expected = Vec::from_iter(accounts.map(|account| self.opening_balance(account)));
        let mut answered = expected.clone();
        let entries =
            (0..).zip(journals).flat_map(|(task, journal)| self.entries(task).zip(journal));
        for (entry, outcome) in entries {
            let tally = entry.tally as usize;
            let is_kept = balances[tally] > Some(expected[tally]);
            match outcome {
                EntryOutcome::Declined => continue,
                EntryOutcome::Committed(at, count) => {
                    audit.acknowledged += 1;
                    audit.excused += u64::from(!is_kept && may.excuses(*at));
                    audit.lost += u64::from(!is_kept && !may.excuses(*at));
                    audit.miscounted += u64::from(*count != answered[tally] + 1);
                    answered[tally] = *count;
                }
                EntryOutcome::Failed(at, failure) if *at < may.began => {
                    tracing::warn!(%failure, "a change of the accounts failed");
                    audit.failed += 1;
                }
                EntryOutcome::Failed(..) | EntryOutcome::Unknown => {}
            }
            if is_kept {
                entry.changes().for_each(|(account, amount)| expected[account as usize] += amount);
            }
        }
        let wrong = balances.iter().zip(expected).filter(|(found, it)| **found != Some(*it));
        audit.wrong_balances = wrong.count() as u64;
        audit.total_off_by = total_off_by(&balances[..self.accounts as usize]);
        audit
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use EntryOutcome::{Committed, Declined, Failed, Unknown};

    const PLAN: BankPlan =
        BankPlan { accounts: 2, tallies_per_task: 1, transfer_one_in: 1, seed: 1 };

    /// The audit if only these changes of two transfers are kept. The first was acknowledged long
    /// ago, and the last minute may be lost.
    fn audit(second: EntryOutcome, kept: &[usize]) -> Audit {
        let changes = Vec::from_iter(PLAN.entries(0).take(2).flat_map(JournalEntry::changes));
        let mut balances = [OPENING_BALANCE, OPENING_BALANCE, 0];
        for (account, amount) in kept.iter().map(|at| changes[*at]) {
            balances[account as usize] += amount;
        }
        let may = AllowedLoss { window: Some(Duration::from_secs(60)), ..AllowedLoss::none() };
        PLAN.audit(&[vec![Committed(UNIX_EPOCH, 1), second]], &balances.map(Some), &may)
    }

    fn findings(second: EntryOutcome, kept: &[usize]) -> [u64; 3] {
        let audit = audit(second, kept);
        [audit.lost, audit.wrong_balances, audit.total_off_by.min(1)]
    }

    #[test]
    fn an_entry_without_an_answer_or_within_the_window_may_be_kept_or_not() {
        for second in [Unknown, Committed(SystemTime::now(), 2)] {
            assert_eq!(findings(second.clone(), &[0, 1, 2]), [0; 3]);
            assert_eq!(findings(second, &[0, 1, 2, 3, 4, 5]), [0; 3]);
        }
    }

    #[test]
    fn what_is_lost_torn_repeated_or_failed_is_found() {
        assert_eq!(findings(Unknown, &[]), [1, 0, 0]);
        assert_eq!(findings(Unknown, &[0, 1, 2, 4]), [0, 1, 1]);
        assert_eq!(findings(Unknown, &[0, 1, 2, 3]), [0, 2, 0]);
        assert_eq!(findings(Unknown, &[0, 1, 2, 3, 4, 5, 3, 4, 5]), [0, 3, 0]);
        assert_eq!(findings(Declined, &[0, 1, 2, 3, 4, 5]), [0, 3, 0]);
        assert_eq!([1, 2, 3].map(|it| audit(Committed(UNIX_EPOCH, it), &[]).miscounted), [1, 0, 1]);
        assert_eq!(audit(Failed(UNIX_EPOCH, String::new()), &[]).failed, 1);
        assert_eq!(PLAN.audit(&[], &[None, None], &AllowedLoss::none()).wrong_balances, 2);
    }
}
