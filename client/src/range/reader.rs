//! Reads a range in rounds. A round asks the masters of all hashes for their next objects, and merges
//! the pages.
//!
//! Keys are spread by hash, so each master has some of any range, and its page ends at another key:
//!
//! ```text
//!   master 1:  a  c  f |           covers up to f
//!   master 2:  b  d      h  k |    covers up to k
//! ```
//!
//! This round returns 5 objects: a, b, c, d and f. Master 1 may still have g, so h and k are dropped,
//! and the next round asks both masters for what follows f.
//!
//! # Invariants
//! 1. A round gives out only the objects up to the sort key that all its pages cover. That sort key
//!    is all that the next round knows, so tablets may move at any time.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::data::{HashRanges, Op, RangeHeader, RangeRequest, SortedObject};
use ramkeep_wire::indexes::SORTED_TEXT;
use ramkeep_wire::limits::MAX_RANGE_PAGE;
use ramkeep_wire::{KeyHash, TableId, postcards};

use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::session::ClientSession;
use crate::types::{Object, Outcome};

/// Number of objects that the first round of a range without a limit requests. It doubles with each
/// round, up to [`MAX_ROUND_SIZE`].
const FIRST_ROUND_SIZE: u64 = 64;
const MAX_ROUND_SIZE: u64 = 1 << 14;
/// Standard deviations that are added to a master's expected share of a round.
const MARGIN: f64 = 2.5;

/// An object with its sort key in an index.
#[derive(Clone, Debug)]
pub struct SortedEntry {
    /// The part of the sort key that precedes the object's key.
    pub prefix: Bytes,
    /// The object's key.
    pub key: Bytes,
    /// The object.
    pub object: Object,
}

/// How far a range was read, and the pages of the current round.
#[derive(Debug)]
pub struct RangeReader {
    table: TableId,
    /// The request. Its `after` advances with each round.
    pub request: RangeRequest,
    /// The remaining limit on returned objects.
    pub left: Option<u64>,
    /// Whether to skip the text entries of an index, which sort after its numbers.
    pub(crate) wants_only_numbers: bool,
    wanted: u64,
    /// The hashes that this round has no page of. Empty between rounds.
    missing: HashRanges,
    found: Vec<SortedEntry>,
    until: Option<Vec<u8>>,
    is_over: bool,
}

fn share(hashes: &HashRanges) -> f64 {
    let widths = hashes.iter().map(|(first, last)| (last.0 - first.0) as f64);
    (widths.sum::<f64>() / u64::MAX as f64).min(1.0)
}

/// Divides hashes among the owners of a table's `tablets`.
pub(super) fn group_by_owner(tablets: &[Tablet], hashes: &HashRanges) -> Vec<HashRanges> {
    // For a table that the map lacks, one request makes the session refresh the map or report
    // the error.
    if tablets.is_empty() {
        return vec![hashes.clone()];
    }
    let mut by_owner = BTreeMap::<_, HashRanges>::new();
    for &(first, last) in hashes {
        for tablet in tablets.iter().filter(|tablet| tablet.first <= last && first <= tablet.last) {
            let part = (first.max(tablet.first), last.min(tablet.last));
            by_owner.entry(tablet.owner).or_default().push(part);
        }
    }
    by_owner.into_values().collect()
}

impl RangeReader {
    /// A reader of the objects between two bounds of an index.
    #[must_use]
    pub fn new(table: TableId, index: &str, bounds: (Bound<Vec<u8>>, Bound<Vec<u8>>)) -> Self {
        let (lower, upper) = bounds;
        Self {
            table,
            request: RangeRequest {
                index: index.to_owned(),
                lower,
                upper,
                is_reversed: false,
                after: None,
                limit: 0,
                hashes: Vec::new(),
            },
            left: None,
            wants_only_numbers: false,
            wanted: FIRST_ROUND_SIZE,
            missing: Vec::new(),
            found: Vec::new(),
            until: None,
            is_over: false,
        }
    }

    /// Goes on in another table, after the sort key `after`.
    #[cfg(feature = "shell")]
    pub(crate) fn restart(&mut self, table: TableId, after: Option<Vec<u8>>) {
        self.table = table;
        self.request.after = after;
        self.missing.clear();
    }

    /// Whether all objects were returned.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.is_over || self.left == Some(0)
    }

    /// The operations that come next. Their results go to [`RangeReader::take`].
    pub fn operations<L: Clone>(&mut self, session: &ClientSession<L>) -> Vec<EncodedOperation> {
        if self.wants_only_numbers && self.request.is_reversed {
            self.request.after.get_or_insert_with(|| vec![SORTED_TEXT]);
        }
        if self.missing.is_empty() {
            self.missing.push((KeyHash(0), KeyHash(u64::MAX)));
            self.found.clear();
            self.until = None;
        }
        let groups = group_by_owner(session.tablets(self.table), &self.missing);
        groups.into_iter().map(|hashes| self.operation(hashes)).collect()
    }

    fn operation(&mut self, hashes: HashRanges) -> EncodedOperation {
        let share = share(&hashes);
        let wanted = self.left.unwrap_or(self.wanted).min(MAX_ROUND_SIZE);
        // A master's part of the next objects is binomial. The margin makes it unlikely that its
        // page ends the round early.
        let mean = wanted as f64 * share;
        let limit = (mean + MARGIN * (mean * (1.0 - share)).sqrt()).ceil() as u32;
        self.request.limit = limit.clamp(1, MAX_RANGE_PAGE as u32);
        let (first, _) = hashes[0];
        self.request.hashes = hashes;
        EncodedOperation::at_hash(Op::Range, self.table, first, postcards::encode(&self.request))
    }

    /// Takes the outcomes of all operations, or the first error. Returns the next objects; there may be none yet.
    ///
    /// # Errors
    /// The error of a failed operation. The round then restarts.
    pub fn take(
        &mut self,
        results: Result<Vec<Outcome>, Error>,
    ) -> Result<Vec<SortedEntry>, Error> {
        // After an error `missing` stays empty, which restarts the round.
        let asked = std::mem::take(&mut self.missing);
        let mut missing = Vec::new();
        for outcome in results? {
            let page = match outcome {
                Outcome::Read(Some(answer)) => self.read_page(&answer.value),
                _ => None,
            };
            missing.extend(page.ok_or_else(malformed)?);
        }
        missing.sort_unstable();
        // Answers that cover nothing would be asked for forever.
        if missing == asked || !missing.iter().all(|(first, last)| first <= last) {
            return Err(malformed());
        }
        self.missing = missing;
        Ok(if self.missing.is_empty() { self.end_round() } else { Vec::new() })
    }

    /// Adjusts an ascending comparison to the direction of this range.
    fn order(&self, ascending: Ordering) -> Ordering {
        if self.request.is_reversed { ascending.reverse() } else { ascending }
    }

    /// Adds a page to the round. Returns the hashes that it does not cover, or `None` if malformed.
    fn read_page(&mut self, page: &Bytes) -> Option<HashRanges> {
        let (RangeHeader { others, until }, objects) = postcards::decode_front(page).ok()?;
        if let Some(until) = until {
            let is_before = |known: &Vec<u8>| self.order(known.cmp(&until)).is_lt();
            self.request.after.as_ref().is_none_or(is_before).then_some(())?;
            if !self.until.as_ref().is_some_and(is_before) {
                self.until = Some(until);
            }
        }
        let mut reader = Reader(objects);
        while let Some(SortedObject { prefix, object }) = SortedObject::read(&mut reader).ok()? {
            let value = page.slice_ref(object.value);
            self.found.push(SortedEntry {
                prefix: page.slice_ref(prefix),
                key: page.slice_ref(object.key),
                object: Object::checked(value, object.version, object.attributes).ok()?,
            });
        }
        Some(others)
    }

    fn end_round(&mut self) -> Vec<SortedEntry> {
        let mut found = std::mem::take(&mut self.found);
        // Comparing empty slices can cost far more than comparing short ones.
        found.sort_by(|entry, other| {
            if entry.prefix.is_empty() {
                self.order(entry.key.cmp(&other.key))
            } else {
                self.order((&entry.prefix, &entry.key).cmp(&(&other.prefix, &other.key)))
            }
        });
        if let Some(until) = &self.until {
            let is_covered = |entry: &SortedEntry| {
                let sort_key = entry.prefix.iter().chain(&entry.key);
                self.order(sort_key.cmp(until)).is_le()
            };
            found.truncate(found.partition_point(is_covered));
        }
        if self.wants_only_numbers {
            found.retain(|entry| entry.prefix.first() < Some(&SORTED_TEXT));
            self.until
                .take_if(|until| !self.request.is_reversed && until.first() >= Some(&SORTED_TEXT));
        }
        if let Some(left) = &mut self.left {
            found.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= found.len() as u64;
        }
        self.wanted = MAX_ROUND_SIZE.min(2 * self.wanted);
        self.is_over = self.until.is_none();
        self.request.after = self.until.take();
        found
    }
}

pub(super) fn malformed() -> Error {
    Error::Protocol("a malformed page of a range".to_owned())
}
