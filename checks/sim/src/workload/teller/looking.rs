//! What a teller does outside of transactions. Each key that it reads or writes is a transaction of
//! its own in the history, so none of this may see half of another.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use bytes::Bytes;
use ramkeep_client::internal::RangeReader;
use ramkeep_client::{Error, Object, Operation, Outcome, Reject, ScanPosition};
use ramkeep_wire::TableId;
use ramkeep_wire::indexes::BY_KEY;

use super::{BY_BALANCE, BY_KIND, Desk, JobStep, OpResult};
use crate::check::serial::{AttemptNumber, RecordedOutcome};
use crate::context::Context;
use crate::rng::Rng;
use crate::workload::bank::{ACCOUNTS, Account, key_of, name};

/// A read of an account, and then a write if it is unchanged.
#[derive(Debug)]
pub(super) struct Swap {
    key: u64,
    invoked: u64,
    write: Option<AttemptNumber>,
}

impl Swap {
    pub(super) fn new(context: &mut Context<'_>, key: u64) -> Self {
        let invoked = context.history.tick();
        let write = None;
        Self { key, invoked, write }
    }

    pub(super) fn step<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        result: Option<OpResult>,
    ) -> Result<JobStep, Error> {
        let table = desk.table(self.key);
        let key = &name(self.key);
        let stamp = desk.context.history.tick();
        let Some(result) = result else {
            return Ok(desk.begin(Operation::Read { table, key }));
        };
        let attempts = &mut desk.context.history.attempts;
        if let Some(number) = self.write {
            attempts.all[number].outcome = match result {
                Ok(_) => RecordedOutcome::Committed(stamp),
                Err(Error::Rejected { .. }) => RecordedOutcome::Aborted,
                Err(error) => return Err(error),
            };
            return Ok(JobStep::Done);
        }
        let Outcome::Read(object) = result? else {
            unreachable!("it was a read");
        };
        let old = Account::of(attempts, self.key, object.as_ref());
        let reads = vec![(self.key, old.writer())];
        attempts.record_reads(self.invoked, stamp, reads.clone());
        let number = *self.write.insert(attempts.begin(stamp));
        let value = &old.changed(number, 0);
        attempts.all[number].reads = reads;
        attempts.all[number].writes = vec![(self.key, value.clone())];
        let reject =
            object.map_or_else(Reject::exists, |object| Reject::unless_version(object.version));
        Ok(desk.begin(Operation::Write { table, key, value, reject }))
    }
}

/// A scan of the second table, or a range of the whole first one.
#[derive(Debug)]
pub(super) struct Listing {
    /// `None` for a scan.
    pub(super) index: Option<&'static str>,
    reader: RangeReader,
    invoked: u64,
    found: Vec<(Bytes, Object)>,
}

impl Listing {
    pub(super) fn draw(context: &mut Context<'_>, rng: &mut Rng, tables: &[TableId]) -> Self {
        let index = *rng.choose(&[None, Some(BY_KEY), Some(BY_KIND), Some(BY_BALANCE)]);
        let mut reader =
            RangeReader::new(tables[0], index.unwrap_or(BY_KEY), (Unbounded, Unbounded));
        reader.request.is_reversed = rng.percent(50);
        Self { index, reader, invoked: context.history.tick(), found: Vec::new() }
    }

    pub(super) fn step<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        mut results: Vec<OpResult>,
    ) -> Result<JobStep, Error> {
        if self.index.is_none() {
            let from = match results.pop().transpose()? {
                Some(Outcome::Page(page)) => {
                    self.found.extend(page.objects);
                    page.next
                }
                _ => Some(ScanPosition::default()),
            };
            if let Some(from) = &from {
                let table = desk.tables[1];
                return Ok(desk.begin(Operation::Scan { table, from }));
            }
        } else {
            if !results.is_empty() {
                let entries = self.reader.take(results.into_iter().collect())?.into_iter();
                self.found.extend(entries.map(|entry| (entry.key, entry.object)));
            }
            if !self.reader.is_over() {
                for operation in &self.reader.operations(desk.session) {
                    desk.begin(operation);
                }
                return Ok(JobStep::Waits);
            }
        }
        self.record(desk.context);
        Ok(JobStep::Done)
    }

    fn record(&self, context: &mut Context<'_>) {
        let returned = context.history.tick();
        let attempts = &mut context.history.attempts;
        let mut places = Vec::new();
        let mut writers = BTreeMap::new();
        let by_balance = self.index == Some(BY_BALANCE);
        for (name, object) in &self.found {
            let key = key_of(name).unwrap_or(u64::MAX);
            let account = Account::of(attempts, key, Some(object));
            places.push((account.balance * i64::from(by_balance), key));
            writers.insert(key, account.writer());
        }
        match (self.index, self.reader.request.is_reversed) {
            (None, _) => places.sort_unstable(),
            (_, true) => places.reverse(),
            (_, false) => {}
        }
        if !places.is_sorted_by(|previous, next| previous < next) {
            attempts.violations.push(format!("{:?} gave {places:?}", self.index));
        }
        // An account whose balance changes may be passed over.
        for key in (u64::from(self.index.is_none())..ACCOUNTS).step_by(2) {
            if let Some(writer) = writers.get(&key).copied().or((!by_balance).then_some(0)) {
                attempts.record_reads(self.invoked, returned, vec![(key, writer)]);
            }
        }
    }
}
