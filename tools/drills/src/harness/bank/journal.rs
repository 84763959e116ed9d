//! Records the changes sent to a set of accounts, and audits the balances against them.
//!
//! # Invariants
//! 1. Each entry adds 1 to a tally: an account that one task alone changes, one entry after the other.
//!    So a tally tells which of its entries the cluster has kept, and those determine every balance.
//! 2. A task ends with its first entry that is not acknowledged.

use std::time::SystemTime;

use paxos::rng::SplitMix;

/// The initial balance of each account.
pub(crate) const OPENING_BALANCE: i64 = 1_000;
/// One account in this many is a tally.
const TALLY_STRIDE: u64 = 10;
/// The tasks that share the tallies.
pub(crate) const TASKS: u64 = 2;
/// The largest amount of a transfer.
const MAX_AMOUNT: u64 = 50;

/// An amount that moves between two accounts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    from: u64,
    to: u64,
    amount: i64,
}

/// Changes that take effect together or not at all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalEntry {
    tally: u64,
    transfer: Option<Transfer>,
    pub(crate) acknowledged: Option<SystemTime>,
}

impl JournalEntry {
    /// Draws a random entry for `task`. A transfer goes between the two halves of the accounts.
    pub(crate) fn draw(task: u64, accounts: u64, transfers: bool, random: &mut SplitMix) -> Self {
        let groups = accounts / TALLY_STRIDE;
        let tally = (random.below(groups / TASKS) * TASKS + task) * TALLY_STRIDE;
        let side = random.below(2);
        let mut account = |half: u64| {
            let group = half * groups / 2 + random.below(groups / 2);
            group * TALLY_STRIDE + 1 + random.below(TALLY_STRIDE - 1)
        };
        let transfer = Transfer {
            from: account(side),
            to: account(1 - side),
            amount: 1 + random.below(MAX_AMOUNT) as i64,
        };
        Self { tally, transfer: transfers.then_some(transfer), acknowledged: None }
    }

    /// The accounts that this entry changes, each with its delta.
    pub(crate) fn changes(&self) -> Vec<(u64, i64)> {
        let mut changes = vec![(self.tally, 1)];
        if let Some(Transfer { from, to, amount }) = self.transfer {
            changes.extend([(from, -amount), (to, amount)]);
        }
        changes
    }
}

/// The result of an audit.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Audit {
    pub(crate) acknowledged: u64,
    /// Acknowledged entries that the cluster has not kept.
    pub(crate) lost: u64,
    /// Those that it need not keep. They do not count as lost.
    pub(crate) excused: u64,
    /// Accounts that are missing, or differ from the sum of the kept entries.
    pub(crate) wrong_balances: u64,
    /// The absolute change in the total of all accounts except the tallies.
    pub(crate) total_off_by: u64,
}

/// Compares the balances with the entries, which are in the order of their tasks. Entries that were
/// acknowledged from `excused_from` on may be lost.
pub(crate) fn audit(
    entries: &[JournalEntry],
    balances: &[Option<i64>],
    excused_from: Option<SystemTime>,
) -> Audit {
    let mut audit = Audit::default();
    let mut expected = vec![OPENING_BALANCE; balances.len()];
    for entry in entries {
        let tally = entry.tally as usize;
        audit.acknowledged += u64::from(entry.acknowledged.is_some());
        if balances[tally] > Some(expected[tally]) {
            for (account, amount) in entry.changes() {
                expected[account as usize] += amount;
            }
        } else if excused_from.is_some() && entry.acknowledged >= excused_from {
            audit.excused += 1;
        } else {
            audit.lost += u64::from(entry.acknowledged.is_some());
        }
    }
    let mut difference = 0;
    for (account, (found, expected)) in (0..).zip(balances.iter().zip(expected)) {
        audit.wrong_balances += u64::from(*found != Some(expected));
        if account % TALLY_STRIDE != 0 {
            difference += found.unwrap_or(0) - OPENING_BALANCE;
        }
    }
    audit.total_off_by = difference.unsigned_abs();
    audit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings if only these changes of two transfers are kept. The second is not acknowledged.
    fn findings(kept: &[usize]) -> [u64; 3] {
        let entry = |amount, is_acknowledged: bool| JournalEntry {
            tally: 0,
            transfer: Some(Transfer { from: 1, to: 2, amount }),
            acknowledged: is_acknowledged.then_some(SystemTime::UNIX_EPOCH),
        };
        let entries = [entry(5, true), entry(7, false)];
        let changes = Vec::from_iter(entries.iter().flat_map(JournalEntry::changes));
        let mut balances = [OPENING_BALANCE; 3];
        for (account, amount) in kept.iter().map(|at| changes[*at]) {
            balances[account as usize] += amount;
        }
        let audit = audit(&entries, &balances.map(Some), None);
        [audit.lost, audit.wrong_balances, audit.total_off_by]
    }

    #[test]
    fn an_entry_without_an_answer_may_be_kept_or_not() {
        assert_eq!(findings(&[0, 1, 2]), [0; 3]);
        assert_eq!(findings(&[0, 1, 2, 3, 4, 5]), [0; 3]);
    }

    #[test]
    fn what_is_lost_torn_or_repeated_is_found() {
        assert_eq!(findings(&[]), [1, 0, 0]);
        assert_eq!(findings(&[0, 1, 2, 4]), [0, 1, 7]);
        assert_eq!(findings(&[0, 1, 2, 3]), [0, 2, 0]);
        assert_eq!(findings(&[0, 1, 2, 3, 4, 5, 3, 4, 5]), [0, 3, 0]);
        assert_eq!(audit(&[], &[Some(OPENING_BALANCE), None], None).wrong_balances, 1);
    }

    #[test]
    fn a_task_has_tallies_of_its_own_and_moves_nothing_through_one() {
        let mut random = SplitMix(1);
        for task in (0..TASKS).cycle().take(1_000) {
            let changes = JournalEntry::draw(task, 200, true, &mut random).changes();
            assert_eq!(changes[0].0 % (TASKS * TALLY_STRIDE), task * TALLY_STRIDE);
            assert!(changes[1..].iter().all(|(at, _)| at % TALLY_STRIDE != 0));
            assert_ne!(changes[1].0 / 100, changes[2].0 / 100);
        }
    }
}
