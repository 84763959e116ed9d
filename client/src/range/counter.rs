//! Counts the objects of a range at its masters.
//!
//! No order among masters is needed, so each master's hashes go on from a sort key of their own.
//!
//! # Invariants
//! 1. Each object that is not counted yet is in exactly one part, also if tablets move between two rounds.

use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::data::{CountRequest, HashRanges, Op, RangeCount, RangeHeader, RangeRequest};
use ramkeep_wire::indexes::SORTED_TEXT;
use ramkeep_wire::{KeyHash, TableId, postcards};

use super::reader::{group_by_owner, malformed};
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::types::Outcome;

/// Hashes whose objects are counted up to one sort key.
#[derive(Debug)]
struct UncountedPart {
    hashes: HashRanges,
    after: Option<Vec<u8>>,
}

/// A count under way.
#[derive(Debug)]
pub(crate) struct RangeCounter {
    table: TableId,
    request: CountRequest,
    parts: Vec<UncountedPart>,
    /// The objects so far.
    pub(crate) count: u64,
}

impl RangeCounter {
    /// A count of the objects after `range.after`. `tablets` are those of the client's map.
    pub(crate) fn new(
        table: TableId,
        range: RangeRequest,
        wants_only_numbers: bool,
        tablets: &[Tablet],
    ) -> Self {
        let groups = group_by_owner(tablets, &vec![(KeyHash(0), KeyHash(u64::MAX))]);
        let part_of = |hashes| UncountedPart { hashes, after: range.after.clone() };
        let parts = groups.into_iter().map(part_of).collect();
        let range = RangeRequest { limit: u32::MAX, ..range };
        Self { table, request: CountRequest { range, wants_only_numbers }, parts, count: 0 }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.parts.is_empty()
    }

    /// The operations of the next round. Their outcomes go to [`RangeCounter::take`].
    pub(crate) fn operations(&mut self) -> Vec<EncodedOperation> {
        let operation = |part: &UncountedPart| {
            self.request.range.hashes.clone_from(&part.hashes);
            self.request.range.after.clone_from(&part.after);
            let value = postcards::encode(&self.request);
            EncodedOperation::at_hash(Op::Count, self.table, part.hashes[0].0, value)
        };
        self.parts.iter().map(operation).collect()
    }

    pub(crate) fn take(&mut self, outcomes: Vec<Outcome>) -> Result<(), Error> {
        for (part, outcome) in std::mem::take(&mut self.parts).into_iter().zip(outcomes) {
            let answer = outcome.into_object()?.ok_or_else(malformed)?;
            let RangeCount { header: RangeHeader { others, until }, own, objects } =
                postcards::decode(&answer.value).map_err(|_| malformed())?;
            // Answers that cover nothing would be asked for forever.
            if own.is_empty() || others == part.hashes || (until.is_some() && until == part.after) {
                return Err(malformed());
            }
            self.count = self.count.saturating_add(objects);
            if !others.is_empty() {
                self.parts.push(UncountedPart { hashes: others, after: part.after });
            }
            if until.as_ref().is_some_and(|until| !self.is_past_numbers(until)) {
                self.parts.push(UncountedPart { hashes: own, after: until });
            }
        }
        Ok(())
    }

    /// Whether only text follows a sort key, and none of that is wanted.
    fn is_past_numbers(&self, sort_key: &[u8]) -> bool {
        let CountRequest { range, wants_only_numbers } = &self.request;
        *wants_only_numbers && !range.is_reversed && sort_key.first() >= Some(&SORTED_TEXT)
    }
}
