//! The writer's part in a replay: registers, admits, charges, finishes and ends it.

use std::collections::BTreeSet;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, LogPosition, TableId, Version};

use super::ReplayError;
use super::registry::{RegisteredReplay, ReplayId, ReplayPhase};
use crate::mutants;
use crate::store::room::Need;
use crate::store::tablets::{Tablets, first_overlap};
use crate::store::writer::Writer;

impl Writer {
    /// Registers a replay of sorted ranges. It never ends another replay (SAFETY 36).
    pub(super) fn register_replay(
        &mut self,
        ranges: &[TabletGrant],
        served: &Tablets,
    ) -> Result<ReplayId, ReplayError> {
        for range in ranges {
            if served.overlapping(range).is_some() {
                return Err(ReplayError::Served(*range));
            }
        }
        if mutants::LATE_ORDER_ENDS_REPLAY.is_planted() {
            self.end_overlapping_replay(ranges);
        }
        if self.replays.overlapping(ranges).is_some() {
            return Err(ReplayError::InUse);
        }
        // Completions from an earlier attempt or ownership precede the takeover and no longer
        // count.
        self.completions.forget_where(ranges);
        self.replays.last += 1;
        let id = ReplayId(self.replays.last);
        self.replays.known.push(RegisteredReplay {
            id,
            ranges: ranges.to_vec(),
            dropped: BTreeSet::new(),
            phase: ReplayPhase::Purging,
            has_placed: false,
            kept: 0,
            promised: Need::default(),
            safe: Version(1),
        });
        Ok(id)
    }

    /// For planted faults: ends a replay by its ranges, whichever try it belongs to.
    pub(super) fn end_overlapping_replay(&mut self, ranges: &[TabletGrant]) {
        if let Some(id) = self.replays.overlapping(ranges) {
            self.end_replay(id);
        }
    }

    /// The takeover of the replay that covers this hash, if any.
    pub(in crate::store) fn replayed_since(
        &self,
        table: TableId,
        hash: KeyHash,
    ) -> Option<LogPosition> {
        let first = hash;
        let last = hash;
        let place = TabletGrant { table, first, last };
        let mut known = self.replays.known.iter();
        match known.find(|known| first_overlap(&known.ranges, &place).is_some())?.phase {
            ReplayPhase::Purging => None,
            ReplayPhase::Replaying(takeover) | ReplayPhase::Finished(takeover) => Some(takeover),
        }
    }

    /// A replay's phase, or an error if it was ended.
    pub(super) fn replay_phase(&self, id: ReplayId) -> Result<ReplayPhase, ReplayError> {
        let known = self.replays.known.iter().find(|known| known.id == id);
        known.map(|known| known.phase).ok_or(ReplayError::Ended)
    }

    /// Starts the replaying phase if the ranges are swept. Returns the takeover.
    pub(super) fn begin_replaying(&mut self, id: ReplayId) -> Option<LogPosition> {
        let now = self.log.appended_position();
        let known = self.replays.known_mut(id)?;
        if known.ranges.iter().any(|range| self.sweep.is_pending(range)) {
            return None;
        }
        known.phase = ReplayPhase::Replaying(now);
        Some(now)
    }

    /// Marks a replay as finished and releases its reservation.
    pub(super) fn finish_replaying(&mut self, id: ReplayId, safe: Version) {
        if let Some(known) = self.replays.known_mut(id)
            && let ReplayPhase::Replaying(takeover) = known.phase
        {
            known.phase = ReplayPhase::Finished(takeover);
            known.safe = safe;
            known.promised = Need::default();
            self.sum_promised();
            self.note_takeover(id, takeover, false);
            self.sweep_dropped(id);
        }
    }

    /// Fails unless `need` and `kept` more bytes fit in what `room` measures. Reserves nothing.
    pub(super) fn check_room(
        &mut self,
        id: ReplayId,
        need: Need,
        kept: u64,
        room: fn(&Self, u64) -> u64,
    ) -> Result<(), ReplayError> {
        self.replay_phase(id)?;
        // Reserve only the overhead (object sizes, index), to see how much log space remains.
        self.promise(id, need.overhead());
        // The room falls by whole segments, so less overhead than that may cost nothing. If the
        // leader were told of it, it would give up on a log that the masters together can take.
        let rounding = need.beside.min(self.log.segment_size() as u64);
        let needs = need.total() - rounding + kept;
        let room = room(self, 0) + need.beside - rounding;
        self.promise(id, Need::default());
        match needs <= room || mutants::ADMIT_UNMEASURED.is_planted() {
            true => Ok(()),
            false => Err(ReplayError::NoRoom { needs, room }),
        }
    }

    /// Reserves `need` for a replay, or fails if it does not fit even without the sorted indexes.
    pub(super) fn admit(&mut self, id: ReplayId, need: Need) -> Result<(), ReplayError> {
        self.check_room(id, need, 0, Self::room_for_data)?;
        if !mutants::PROMISE_NOTHING.is_planted() {
            self.promise(id, need);
            self.make_room(0, 1);
        }
        Ok(())
    }

    fn promise(&mut self, id: ReplayId, need: Need) {
        if let Some(known) = self.replays.known_mut(id) {
            known.promised = need;
        }
        self.sum_promised();
    }

    fn sum_promised(&mut self) {
        self.account.promised = self.promised_but(None);
    }

    /// The reservations of all replays except `id`.
    fn promised_but(&self, id: Option<ReplayId>) -> Need {
        let others = self.replays.known.iter();
        let others = others.filter(|known| Some(known.id) != id);
        others.fold(Need::default(), |sum, known| sum.and(&known.promised))
    }

    /// Whether the live data fits beside the state of replays and the reservations of other
    /// replays. If so, the cleaner can make room.
    pub(super) fn fits_alive(&self, replay: ReplayId) -> bool {
        let mut account = self.account;
        account.promised = self.promised_but(Some(replay));
        let room = account.room(&self.log, self.index.index().bytes(), 0);
        room > self.completions.bytes_beyond() || self.sweep.gives_back()
    }

    /// Runs `place` with `bytes` from the replay's reservation. Refunds them unless `place` returns
    /// true.
    #[inline]
    pub(in crate::store) fn spend<E>(
        &mut self,
        id: ReplayId,
        bytes: u64,
        place: impl FnOnce(&mut Self) -> Result<bool, E>,
    ) -> Result<(), E> {
        let Some(known) = self.replays.known_mut(id) else {
            return place(self).map(drop);
        };
        known.has_placed = true;
        let taken = known.promised.bytes.min(bytes);
        let scale = self.log.usage().scale();
        let leaves_ends = known.promised.ends > 0 && scale.is_large(bytes);
        known.promised.bytes -= taken;
        self.account.promised.bytes -= taken;
        let was_large = known.promised.large.remove(scale, bytes);
        if was_large {
            self.account.promised.large.remove(scale, bytes);
        }
        self.make_room(bytes, 0);
        let index = self.index.index().bytes();
        let unused = leaves_ends.then(|| self.unused_ends());
        let placed = place(self);
        let grown = self.index.index().bytes().saturating_sub(index);
        let ends = unused.map_or(0, |before| self.unused_ends().saturating_sub(before));
        self.spend_beside(id, grown);
        if let Some(known) = self.replays.known_mut(id) {
            let ends = known.promised.ends.min(ends);
            known.promised.ends -= ends;
            self.account.promised.ends -= ends;
            if !matches!(placed, Ok(true)) {
                known.promised.bytes += taken;
                self.account.promised.bytes += taken;
                if was_large {
                    known.promised.large.add(scale, bytes);
                    self.account.promised.large.add(scale, bytes);
                }
            }
        }
        placed.map(drop)
    }

    /// Takes `bytes` outside the log from the replay's reservation. Returns whether some is left.
    pub(super) fn spend_beside(&mut self, id: ReplayId, bytes: u64) -> bool {
        let Some(known) = self.replays.known_mut(id) else {
            return false;
        };
        let taken = known.promised.beside.min(bytes);
        known.promised.beside -= taken;
        self.account.promised.beside -= taken;
        known.promised.beside > 0
    }

    /// Sets the bytes that a replay keeps outside the log. Returns whether they grew.
    pub(super) fn set_kept(&mut self, id: ReplayId, bytes: u64) -> bool {
        let Some(known) = self.replays.known_mut(id) else {
            return false;
        };
        let before = std::mem::replace(&mut known.kept, bytes);
        self.account.kept = self.account.kept + bytes - before;
        self.spend_beside(id, bytes.saturating_sub(before));
        bytes > before
    }

    /// Ends a replay; what it has put into the index is swept in time.
    pub(in crate::store) fn end_replay(&mut self, id: ReplayId) {
        let Some(at) = self.replays.known.iter().position(|known| known.id == id) else {
            return;
        };
        let ended = self.replays.known.swap_remove(at);
        self.account.kept -= ended.kept;
        self.sum_promised();
        self.completions.forget_where(&ended.ranges);
        self.disown_adopted(&ended.ranges);
        self.moves.discarded.extend(&ended.ranges);
        let ranges = ended.ranges.into_iter().filter(|_| ended.has_placed);
        ranges.for_each(|range| self.sweep.add(range));
    }

    /// Removes a range from its finished replay, because the master now serves it.
    pub(in crate::store) fn replay_taken(&mut self, range: &TabletGrant) {
        let mut taken = None;
        for known in &mut self.replays.known {
            if let ReplayPhase::Finished(takeover) = known.phase
                && let Ok(at) = known.ranges.binary_search(range)
            {
                known.ranges.remove(at);
                self.log.raise_safe_version(known.safe);
                taken = Some((known.id, takeover));
            }
        }
        if let Some((id, takeover)) = taken {
            self.note_takeover(id, takeover, true);
        }
        // A replay that only holds a reservation has no ranges either.
        self.replays.known.retain(|known| {
            !known.ranges.is_empty() || !matches!(known.phase, ReplayPhase::Finished(_))
        });
    }

    /// Handles a dropped table. Replays continue with their other tables.
    pub(in crate::store) fn drop_replays(&mut self, table: TableId) {
        let of_table =
            |known: &&mut RegisteredReplay| known.ranges.iter().any(|range| range.table == table);
        let mut concerned = Vec::new();
        for known in self.replays.known.iter_mut().filter(of_table) {
            known.dropped.insert(table);
            let is_dropped = |range: &TabletGrant| known.dropped.contains(&range.table);
            let is_over = known.ranges.iter().all(is_dropped);
            let is_over = is_over || mutants::DROP_ENDS_REPLAY.is_planted();
            concerned.push((known.id, is_over, known.phase));
        }
        for (id, is_over, phase) in concerned {
            match phase {
                _ if is_over => self.end_replay(id),
                ReplayPhase::Finished(_) => self.sweep_dropped(id),
                ReplayPhase::Purging | ReplayPhase::Replaying(_) => {}
            }
        }
    }

    /// Takes the tables that were dropped during a replay out of its adoption.
    pub(super) fn disown_dropped(&mut self, id: ReplayId) {
        let Some(known) = self.replays.known_mut(id) else {
            return;
        };
        let dropped = known.ranges.iter().filter(|range| known.dropped.contains(&range.table));
        let dropped = Vec::from_iter(dropped.copied());
        self.disown_adopted(&dropped);
    }

    /// Removes the dropped tables from a finished replay and schedules their sweep.
    fn sweep_dropped(&mut self, id: ReplayId) {
        let Some(RegisteredReplay { ranges, dropped, .. }) = self.replays.known_mut(id) else {
            return;
        };
        let is_dropped = |range: &mut TabletGrant| dropped.contains(&range.table);
        let dropped: Vec<_> = ranges.extract_if(.., is_dropped).collect();
        self.completions.forget_where(&dropped);
        dropped.into_iter().for_each(|range| self.sweep.add(range));
    }
}
