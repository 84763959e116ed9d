//! The source of a move: answers pulls, and decides when to freeze.
//!
//! # Invariants
//! 1. The last part is made after the freeze, and after all keys that had changed by then.
//! 2. A part is kept until the target has confirmed it, so a lost reply loses nothing.
//! 3. Only a decided abort thaws the ranges (rule `stay-frozen-until-abort`).
//! 4. The last part is made only when this log is synced up to the freeze. A commit may have changed
//!    a key that leaves together with one that stays (rule `move-commits-only-synced`).
//! 5. The freeze begins only while a leader asks for the move's progress. No other could end it.

use std::collections::VecDeque;
use std::time::Duration;

use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::moves::{MAX_PULLS, Move, MovedDepartures, Pull, PullReply};
use ramkeep_wire::order::{OrderReply, TabletGrant};
use ramkeep_wire::{LogPosition, Micros, postcards};

use super::MAX_PULLED;
use super::offers::estimate;
use super::parts::{PART_BYTES, put_entry, read_outflow};
use super::pulling::NEAR_PULLS;
use crate::state::Handover;
use crate::store::Store;

/// After this time without a decision, a frozen source asks for an abort.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader asks for the progress several times within this time, as long as it has a majority.
const LEADER_TIMEOUT: Duration = Duration::from_millis(200);
/// After this many parts without a smaller backlog, the source freezes anyway.
const MAX_PARTS_WITHOUT_PROGRESS: u32 = 64;
/// The bytes of a part while clients wait behind each one, on both masters.
const SLICED_PART_BYTES: usize = 32 << 10;
/// Maximum bytes of unacknowledged parts. At this limit the source builds no new part.
const MAX_UNACKED_BYTES: usize = 2 * MAX_PULLED;

#[derive(Debug, Default)]
pub(crate) struct Source {
    kept: UnackedParts,
    /// The smallest backlog of changed keys since the walk, and the number of parts built since.
    min_backlog: Option<(usize, u32)>,
    /// The time of the freeze, and the state that remains to be sent.
    frozen: Option<(Micros, Handover)>,
    /// The end of the log when the target first caught up. The freeze begins when that is synced.
    caught_up_at: Option<LogPosition>,
    /// The end of the log at the freeze.
    frozen_at: LogPosition,
    /// The departures of the frozen ranges. No front gets them until the move has ended.
    departures: Vec<MovedDepartures>,
    /// The number of those pages that are in parts.
    sent_departures: usize,
    failure: Option<String>,
    /// When the leader last asked for the progress. `None` until the next tick or pull after that.
    ordered_at: Option<Micros>,
}

/// Asks the backups to sync the log up to its end, and returns that position.
fn request_sync(store: &Store) -> LogPosition {
    planted::hook!(MOVE_FROM_UNSYNCED_SOURCE => return LogPosition::ZERO);
    store.await_sync()
}

impl Source {
    pub(super) fn begin(store: &Store, order: &Move) -> Result<Self, OrderReply> {
        if !store.writer().moves_mut().begin(&order.ranges, &store.tablets()) {
            return Err(OrderReply::CannotMove("it does not serve the ranges".to_owned()));
        }
        Ok(Self::default())
    }

    /// Serves the ranges again, because the move is aborted.
    pub(super) fn abandon(self, store: &Store) {
        let departures = self.departures;
        planted::hook!(ABORT_DROPS_DEPARTURES => let departures = Default::default());
        store.keep_departures(departures);
        store.thaw();
    }

    /// Answers an order of the leader.
    pub(super) fn report(&mut self, store: &Store) -> OrderReply {
        self.ordered_at = None;
        store.writer().moves_mut().renew_limits();
        let failure = self.failure.clone();
        failure.map_or(OrderReply::Moving(0), OrderReply::CannotMove)
    }

    /// Fails the move if the freeze times out.
    pub(crate) fn watch(&mut self, now: Micros, store: &Store) {
        self.ordered_at.get_or_insert(now);
        let is_overdue = |(since, _): &(Micros, _)| now.since(*since) >= FREEZE_TIMEOUT;
        if self.frozen.as_ref().is_some_and(is_overdue) && self.failure.is_none() {
            let cause = if store.durability().synced_position() < self.frozen_at {
                ", because the backups of the source have not synced its log"
            } else {
                ""
            };
            self.failure = Some(format!("the hand-over took more than {FREEZE_TIMEOUT:?}{cause}"));
            planted::hook!(THAW_UNDECIDED => store.thaw());
        }
    }

    /// The reply payload for a pull. `None` if the target must retry. A source that `gives_way` to
    /// its clients builds smaller parts.
    pub(crate) fn answer(
        &mut self,
        now: Micros,
        store: &Store,
        ranges: &[TabletGrant],
        pull: &Pull,
        gives_way: bool,
    ) -> Option<&[u8]> {
        self.kept.forget_below(pull.window.received);
        // Building a part consumes changed keys, so a repeated pull must get the same bytes.
        if self.kept.takes(pull.part) && self.failure.is_none() {
            let mut entries = Vec::with_capacity(PART_BYTES);
            let reply = self.next_part(now, store, ranges, pull, gives_way, &mut entries)?;
            self.kept.push([postcards::encode(&reply), entries].concat());
        }
        self.kept.payload(pull.part)
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Whether more parts would not shorten the freeze.
    fn is_caught_up(&self) -> bool {
        let is_caught_up =
            |(least, parts): (usize, u32)| least == 0 || parts >= MAX_PARTS_WITHOUT_PROGRESS;
        self.min_backlog.is_some_and(is_caught_up)
    }

    fn has_leader(&mut self, now: Micros) -> bool {
        planted::hook!(FREEZE_WITHOUT_LEADER => return true);
        now.since(*self.ordered_at.get_or_insert(now)) < LEADER_TIMEOUT
    }

    /// Lets the disks write their backlog while the ranges are still served, so that the sync within the
    /// freeze is short. Returns whether they have.
    fn sync_backlog(&mut self, store: &Store) -> bool {
        let end = *self.caught_up_at.get_or_insert_with(|| request_sync(store));
        let durability = store.durability();
        durability.awaited_sync().is_none() || durability.synced_position() >= end
    }

    fn next_part(
        &mut self,
        now: Micros,
        store: &Store,
        ranges: &[TabletGrant],
        pull: &Pull,
        gives_way: bool,
        part: &mut Vec<u8>,
    ) -> Option<PullReply> {
        if pull.part == 0 {
            let (bytes, objects) = estimate(store, ranges);
            return Some(PullReply::Size { bytes, objects });
        }
        // Clients wait during the freeze. So it begins only when little is left to send, and to
        // sync on either side.
        let is_ready = pull.is_ready && self.frozen.is_none() && self.is_caught_up();
        if is_ready && self.sync_backlog(store) && self.has_leader(now) {
            self.frozen = Some((now, store.freeze(ranges)));
            self.frozen_at = request_sync(store);
            self.departures = store.writer().departures.take_frozen(ranges, &store.tablets());
        }
        // Full parts keep the freeze short.
        let window = self.frozen.is_none().then_some(pull.window);
        let size = window.map_or(PART_BYTES, |window| PART_BYTES.min(window.bytes as usize));
        // A distant target has many pulls in flight, and sizes its window by their full length.
        let is_near = size == PART_BYTES
            && window.is_some_and(|window| {
                pull.part < window.received.saturating_add(NEAR_PULLS as u64)
            });
        let size = if gives_way && is_near { SLICED_PART_BYTES } else { size };
        let progress = read_outflow(store, part, size)?;
        if progress.has_overflowed {
            self.failure = Some("its keys change faster than they can be sent".to_owned());
            return None;
        }
        if !progress.is_walked {
            return Some(PullReply::Walking);
        }
        let Some((_, handover)) = &mut self.frozen else {
            self.min_backlog = match self.min_backlog {
                Some((least, parts)) if least <= progress.behind && least > 0 => {
                    Some((least, parts.saturating_add(1)))
                }
                _ => Some((progress.behind, 0)),
            };
            return Some(if self.is_caught_up() {
                PullReply::Following
            } else {
                PullReply::Walking
            });
        };
        if progress.behind > 0 || part.len() >= PART_BYTES {
            return Some(PullReply::Following);
        }
        if let Some(page) = self.departures.get(self.sent_departures) {
            self.sent_departures += 1;
            return Some(PullReply::Departures(page.clone()));
        }
        if store.durability().synced_position() < self.frozen_at {
            return (!part.is_empty()).then_some(PullReply::Following);
        }
        Some(hand_over(handover, part))
    }
}

/// The parts that are kept for retransmission.
#[derive(Debug, Default)]
struct UnackedParts {
    /// Number of the oldest part.
    first: u64,
    payloads: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl UnackedParts {
    fn forget_below(&mut self, number: u64) {
        while self.first < number
            && let Some(payload) = self.payloads.pop_front()
        {
            self.first += 1;
            self.bytes -= payload.len();
        }
    }

    /// Whether this is the next new part, and there is room for it.
    fn takes(&self, number: u64) -> bool {
        let count = self.payloads.len();
        number == self.first + count as u64 && count < MAX_PULLS && self.bytes < MAX_UNACKED_BYTES
    }

    fn push(&mut self, payload: Vec<u8>) {
        self.bytes += payload.len();
        self.payloads.push_back(payload);
    }

    fn payload(&self, number: u64) -> Option<&[u8]> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.payloads.get(at).map(Vec::as_slice)
    }
}

/// Adds the next state that follows the objects: completions, ended clients and the safe version
/// (rule `completions-move-too`).
fn hand_over(left: &mut Handover, part: &mut Vec<u8>) -> PullReply {
    while part.len() < PART_BYTES
        && let Some(call) = left.calls.pop()
    {
        planted::hook!(MOVE_FORGETS_CALLS => continue);
        put_entry(part, &NewEntry::Completion(call));
    }
    if !left.ended.is_empty() {
        PullReply::Ended(left.ended.remove(0))
    } else if left.calls.is_empty() {
        planted::hook!(MOVE_FORGETS_SAFE_VERSION => return PullReply::Last);
        put_entry(part, &NewEntry::SafeVersion(left.safe));
        PullReply::Last
    } else {
        PullReply::Following
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_kept_until_they_are_confirmed_and_within_bounds() {
        for (len, most) in [(1, MAX_PULLS as u64), (MAX_UNACKED_BYTES / 4, 4)] {
            let mut kept = UnackedParts::default();
            for number in 0..most {
                assert!(kept.takes(number) && !kept.takes(number + 1));
                kept.push(vec![number as u8; len]);
            }
            assert!(!kept.takes(most));
            kept.forget_below(2);
            // A pull from an earlier connection arrives late.
            kept.forget_below(1);
            assert!(kept.takes(most));
            assert_eq!(kept.payload(1), None);
            assert_eq!(kept.payload(2).unwrap()[0], 2);
        }
    }
}
