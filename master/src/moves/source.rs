//! The source of a move: answers pulls, and decides when to freeze.
//!
//! # Invariants
//! 1. The last part is made after the freeze, and after all keys that had changed by then.
//! 2. A part is kept until the next is asked for, so a lost reply loses nothing.
//! 3. Only a decided abort thaws the ranges (SAFETY 58).

use std::time::Duration;

use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::moves::{Move, Pull, PullReply};
use ramkeep_wire::order::{OrderReply, TabletGrant};
use ramkeep_wire::{Micros, postcards};

use crate::mutants;
use crate::store::{Handover, MAX_BEHIND, PART_BYTES, Store, put_entry};

/// After this time without a decision, a frozen source asks for an abort.
const MAX_FREEZE: Duration = Duration::from_secs(2);
/// After this many parts that have not gained on the writers, the source freezes anyway.
const MAX_PARTS_IN_VAIN: u32 = 64;

/// The source's side of a move.
#[derive(Debug)]
pub(crate) struct Source {
    /// The number of the next new part.
    next: u64,
    /// The payload of the part before it.
    sent: Vec<u8>,
    /// The least memory that changed keys have taken since the walk, and the parts made since.
    least_behind: Option<(usize, u32)>,
    /// When it froze, and what is left to send.
    frozen: Option<(Micros, Handover)>,
    failure: Option<String>,
}

impl Source {
    pub(super) fn begin(store: &Store, order: &Move) -> Result<Self, OrderReply> {
        if !store.begin_outflow(&order.ranges) {
            return Err(OrderReply::CannotMove("it does not serve the ranges".to_owned()));
        }
        Ok(Self { next: 0, sent: Vec::new(), least_behind: None, frozen: None, failure: None })
    }

    pub(super) fn report(&self) -> OrderReply {
        let failure = self.failure.clone();
        failure.map_or(OrderReply::Moving(0), OrderReply::CannotMove)
    }

    /// Notices a freeze that lasts too long.
    pub(crate) fn watch(&mut self, now: Micros, store: &Store) {
        let is_overdue = |(since, _): &(Micros, _)| now.since(*since) >= MAX_FREEZE;
        if self.frozen.as_ref().is_some_and(is_overdue) && self.failure.is_none() {
            self.failure = Some(format!("the hand-over took more than {MAX_FREEZE:?}"));
            if mutants::THAW_UNDECIDED.is_planted() {
                store.thaw();
            }
        }
    }

    /// The payload that answers a pull, unless it must be asked for again.
    pub(crate) fn answer(
        &mut self,
        now: Micros,
        store: &Store,
        ranges: &[TabletGrant],
        pull: &Pull,
    ) -> Option<&[u8]> {
        if pull.part == self.next && self.failure.is_none() {
            let mut entries = Vec::with_capacity(PART_BYTES);
            let reply = self.next_part(now, store, ranges, pull.is_ready, &mut entries)?;
            self.sent = postcards::encode(&reply);
            self.sent.extend_from_slice(&entries);
            self.next += 1;
        }
        (pull.part.checked_add(1) == Some(self.next)).then_some(&self.sent)
    }

    /// Whether more parts would not shorten the freeze.
    fn is_near(&self) -> bool {
        let is_near = |(least, parts): (usize, u32)| least == 0 || parts >= MAX_PARTS_IN_VAIN;
        self.least_behind.is_some_and(is_near)
    }

    fn next_part(
        &mut self,
        now: Micros,
        store: &Store,
        ranges: &[TabletGrant],
        is_ready: bool,
        part: &mut Vec<u8>,
    ) -> Option<PullReply> {
        if self.next == 0 {
            let (bytes, objects) = store.estimate(ranges);
            return Some(PullReply::Size { bytes, objects });
        }
        if is_ready && self.frozen.is_none() && self.is_near() {
            self.frozen = Some((now, store.freeze(ranges)));
        }
        let progress = store.read_outflow(part)?;
        if progress.behind > MAX_BEHIND {
            self.failure = Some("its keys change faster than they can be sent".to_owned());
            return None;
        }
        if !progress.is_walked {
            return Some(PullReply::Walking);
        }
        let Some((_, handover)) = &mut self.frozen else {
            self.least_behind = match self.least_behind {
                Some((least, parts)) if least <= progress.behind && least > 0 => {
                    Some((least, parts.saturating_add(1)))
                }
                _ => Some((progress.behind, 0)),
            };
            return Some(match self.is_near() {
                true => PullReply::Following,
                false => PullReply::Walking,
            });
        };
        Some(match progress.behind > 0 || part.len() >= PART_BYTES {
            true => PullReply::Following,
            false => hand_over(handover, part),
        })
    }
}

/// Adds the next of what follows the objects (SAFETY 59).
fn hand_over(left: &mut Handover, part: &mut Vec<u8>) -> PullReply {
    while part.len() < PART_BYTES
        && let Some(call) = left.calls.pop()
    {
        if !mutants::MOVE_FORGETS_CALLS.is_planted() {
            put_entry(part, &NewEntry::Completion(call));
        }
    }
    if !left.ended.is_empty() {
        PullReply::Ended(left.ended.remove(0))
    } else if left.calls.is_empty() {
        if !mutants::MOVE_FORGETS_SAFE_VERSION.is_planted() {
            put_entry(part, &NewEntry::SafeVersion(left.safe));
        }
        PullReply::Last
    } else {
        PullReply::Following
    }
}
