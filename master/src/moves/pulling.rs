//! The target's pulls: how many are in flight, how large their parts are, and which to repeat.
//!
//! # Invariants
//! 1. Parts leave in the order of their numbers, and none is skipped (rule `move-commits-only-synced`). After a lost
//!    answer, the target asks again for that part and for all later ones.
//! 2. Parts that wait for the replay count against the window.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_wire::moves::{MAX_PULLS, Pull, PullReply, PullWindow};
use ramkeep_wire::{Micros, MoveId, TransferWindow};

use super::parts::PART_BYTES;
use super::{MAX_PULLED, POLL_INTERVAL};

/// The smallest part that the target asks for.
const MIN_PART: usize = 4 << 10;
const MIN_PULLED: usize = 4 * MIN_PART;
/// Number of parts per window, so that a slow link gets small parts.
const PARTS_PER_WINDOW: usize = 8;
/// A source that answers this quickly is *near*.
const NEAR_RTT: Duration = Duration::from_micros(500);
/// The parts that a near source has under way: it builds one, while the target replays another. Further
/// ones would only keep its worker from its clients.
pub(super) const NEAR_PULLS: usize = 2;

#[derive(Debug)]
pub(super) struct PulledPart {
    pub(super) reply: PullReply,
    pub(super) entries: Vec<u8>,
}

impl PulledPart {
    /// The bytes charged to the window. Empty parts count too, so that their number is bounded.
    fn weight(&self) -> usize {
        self.entries.len().max(MIN_PART)
    }
}

#[derive(Debug)]
struct SentPull {
    at: Micros,
    /// Expected size of the reply.
    bytes: usize,
    /// Expected bytes of all pulls in flight when this one was sent.
    in_flight: usize,
}

/// The parts between the source and the replay.
#[derive(Debug)]
pub(super) struct Puller {
    window: TransferWindow,
    /// The pulls in flight, by part number.
    sent: BTreeMap<u64, SentPull>,
    in_flight: usize,
    /// All parts below this number have arrived.
    received: u64,
    arrived: VecDeque<PulledPart>,
    backlog: usize,
    /// Bytes of the last part. A large object makes a part longer than the pull has asked for.
    last_len: usize,
    /// A pull has brought no part, so the next one waits until all others have ended.
    has_gap: bool,
    has_all: bool,
    resume_at: Micros,
    /// Whether the source may run on this machine. If it is near, it then gets one pull at a time.
    pub(super) shares_cores: bool,
}

impl Puller {
    pub(super) fn new() -> Self {
        Self {
            window: TransferWindow::new(MIN_PULLED, MAX_PULLED),
            sent: BTreeMap::new(),
            in_flight: 0,
            received: 0,
            arrived: VecDeque::new(),
            backlog: 0,
            last_len: 0,
            has_gap: false,
            has_all: false,
            resume_at: Micros(0),
            shares_cores: false,
        }
    }

    pub(super) fn is_near(&self) -> bool {
        self.window.round_trip().is_some_and(|time| time < NEAR_RTT)
    }

    /// Whether to send a pull. `reserve` bytes may wait for the replay beside the window.
    pub(super) fn is_due(&self, now: Micros, reserve: usize) -> bool {
        if self.has_all || now < self.resume_at {
            return false;
        }
        if self.has_gap || self.received == 0 {
            return self.sent.is_empty() && self.backlog <= reserve;
        } else if self.is_near() {
            let has_room = !self.shares_cores && self.sent.len() + self.arrived.len() < NEAR_PULLS;
            return has_room || (self.sent.is_empty() && self.backlog <= reserve);
        }
        let used = self.in_flight + self.backlog.saturating_sub(reserve);
        used < self.window.limit() && self.sent.len() < MAX_PULLS
    }

    /// Makes the pull that is due. The replay wants parts of at most `largest` bytes.
    pub(super) fn pull(&mut self, now: Micros, id: MoveId, largest: usize) -> Pull {
        let requested = if !self.is_near() {
            (self.window.limit() / PARTS_PER_WINDOW).min(largest).clamp(MIN_PART, PART_BYTES)
        } else {
            PART_BYTES
        };
        let part = self.received + self.sent.len() as u64;
        let bytes = requested.max(self.last_len);
        self.in_flight += bytes;
        self.sent.insert(part, SentPull { at: now, bytes, in_flight: self.in_flight });
        self.has_gap = false;
        let window = PullWindow { received: self.received, bytes: requested as u32 };
        Pull { id, part, is_ready: false, window, takes_departures: true }
    }

    /// Handles the reply to the pull of part `number` (`None`: it carried no part).
    pub(super) fn handle_answer(&mut self, now: Micros, number: u64, part: Option<PulledPart>) {
        let Some(sent) = self.sent.remove(&number) else {
            return;
        };
        self.in_flight -= sent.bytes;
        let Some(part) = part.filter(|_| number == self.received && !self.has_all) else {
            self.has_gap = true;
            self.resume_at = now + POLL_INTERVAL;
            return;
        };
        self.window.answered(sent.bytes, sent.in_flight, now.since(sent.at));
        // The target follows the writers while its disks catch up.
        if part.reply == PullReply::Following && part.entries.is_empty() {
            self.resume_at = now + POLL_INTERVAL;
        }
        self.received += 1;
        self.has_all = part.reply == PullReply::Last;
        self.last_len = part.entries.len();
        self.backlog += part.weight();
        self.arrived.push_back(part);
    }

    pub(super) fn has_part(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// The next part to replay.
    pub(super) fn pop(&mut self) -> Option<PulledPart> {
        let part = self.arrived.pop_front()?;
        self.backlog -= part.weight();
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAR: Duration = Duration::from_millis(20);

    fn due_pulls(puller: &mut Puller, now: Micros) -> Vec<Pull> {
        let mut pulls = Vec::new();
        while puller.is_due(now, 0) {
            pulls.push(puller.pull(now, MoveId(1), usize::MAX));
        }
        pulls
    }

    /// Answers with a full part, whose bytes are its number.
    fn answer(puller: &mut Puller, now: Micros, pull: &Pull) {
        let len = pull.window.bytes as usize;
        let part = PulledPart { reply: PullReply::Walking, entries: vec![pull.part as u8; len] };
        puller.handle_answer(now, pull.part, Some(part));
    }

    /// A puller after some round trips on a link without a queue, and the time then.
    fn after(rounds: usize, round_trip: Duration) -> (Puller, Micros) {
        let mut puller = Puller::new();
        let mut now = Micros(0);
        for _ in 0..rounds {
            let pulls = due_pulls(&mut puller, now);
            now = Micros(now.0 + round_trip.as_micros() as u64);
            pulls.iter().for_each(|pull| answer(&mut puller, now, pull));
            while puller.pop().is_some() {}
        }
        (puller, now)
    }

    #[test]
    fn the_pulls_in_flight_follow_the_distance() {
        for (round_trip, expected) in [(FAR, MAX_PULLS), (NEAR_RTT / 2, NEAR_PULLS)] {
            let (mut puller, now) = after(50, round_trip);
            let pulls = due_pulls(&mut puller, now);
            assert_eq!(pulls.len(), expected);
            assert_eq!(pulls[0].window.bytes as usize, PART_BYTES);
        }
    }

    #[test]
    fn a_source_on_the_same_machine_gets_one_pull_unless_it_is_far() {
        for (round_trip, expected) in [(NEAR_RTT / 2, 1), (FAR, MAX_PULLS)] {
            let (mut puller, now) = after(50, round_trip);
            puller.shares_cores = true;
            assert_eq!(due_pulls(&mut puller, now).len(), expected);
        }
    }

    #[test]
    fn a_lost_part_is_pulled_again_and_no_later_one_overtakes_it() {
        let (mut puller, now) = after(1, FAR);
        let pulls = due_pulls(&mut puller, now);
        answer(&mut puller, now + FAR, &pulls[0]);
        puller.handle_answer(now + FAR, pulls[1].part, None);
        assert!(!puller.is_due(now + FAR * 2, usize::MAX));
        pulls[2..].iter().for_each(|pull| answer(&mut puller, now + FAR * 2, pull));
        assert_eq!(puller.pop().unwrap().entries[0], 1);
        assert!(!puller.has_part());
        let again = due_pulls(&mut puller, now + FAR * 3);
        assert_eq!([again[0].part, again[1].part], [2, 3]);
        assert_eq!(again[1].window.received, 2);
    }

    #[test]
    fn a_replay_that_stalls_stops_the_pulls() {
        let (mut puller, now) = after(1, FAR);
        for round in 0..20 {
            for pull in due_pulls(&mut puller, now + FAR * round) {
                answer(&mut puller, now + FAR * (round + 1), &pull);
            }
        }
        assert!(!puller.is_due(now + FAR * 20, 0));
        assert!(puller.backlog < 4 * MIN_PULLED);
    }
}
