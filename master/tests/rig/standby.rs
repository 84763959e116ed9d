//! What the cores around two stores do: listings, crashes, takeovers and recoveries.

use std::sync::Arc;

use ramkeep_master::store::{
    FollowedLog, Follower, LentReplica, Replay, ReplayError, StandbyStep, Store,
};
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::entry::{DigestItem, Entry};
use ramkeep_wire::order::{LostTablet, RecoveredTablet};
use ramkeep_wire::segment::{LogKeys, OwnedSegment};
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{LogPosition, Micros, SegmentId, ServerId};

use super::{
    KEY, MASTER, TABLE, begin, contents, empty, finish, log_of, lost, make_durable, replay_segment,
    run_steps, whole,
};

/// The id of a store that [`empty`] makes.
pub(crate) const STANDBY: ServerId = ServerId(8);
/// More steps than the copying of any adoption here takes.
const MAX_STEPS: usize = 2_000;

fn tablets_of(store: &Store) -> Vec<LostTablet> {
    store.tablets().iter().map(|tablet| lost(tablet.range, tablet.takeover)).collect()
}

/// A listing of a store's log, with the replicas that `is_lent` selects.
pub(crate) fn listing(store: &Store, mut is_lent: impl FnMut(SegmentId) -> bool) -> FollowedLog {
    let ids = Vec::from_iter(store.writer().log().listed_segments());
    let lend = |id| {
        let certificate = store.writer().log().info(id).unwrap().sealed.unwrap();
        LentReplica::new(certificate, Arc::new(contents(store, id)))
    };
    let segments = ids.into_iter().map(|id| (id, is_lent(id).then(|| lend(id)))).collect();
    FollowedLog {
        segments,
        tablets: tablets_of(store),
        size: store.data_size(),
        ..FollowedLog::default()
    }
}

/// Makes the heads durable, and leaves the survivors as they are.
pub(crate) fn heads_are_durable(store: &Store) {
    let mut writer = store.writer();
    let log = writer.log_mut();
    if let Some(previous) = log.previous_head() {
        log.predecessor_closed(previous);
    }
    let head = log.head();
    let length = log.info(head).unwrap().length;
    log.set_durable(head, length);
}

/// What the backups and the coordinators have of a crashed master.
pub(crate) struct CrashedLog {
    /// The last digest, without its own head and the mark of a takeover.
    pub(crate) digest: Vec<DigestItem>,
    /// The segments of the master's memory; the last one is the end.
    segments: Vec<OwnedSegment>,
    tablets: Vec<LostTablet>,
}

impl CrashedLog {
    pub(crate) fn of_master(store: &Store) -> Self {
        Self::of(store, MASTER)
    }

    fn of(store: &Store, master: ServerId) -> Self {
        heads_are_durable(store);
        let segments = log_of(store, master);
        let end = segments.last().unwrap().segment();
        let mut digest = Vec::new();
        for (_, entry) in end.entries() {
            if let Entry::Digest(found) = entry {
                let left_out = [end.claim().segment, SegmentId::ADOPTED];
                digest = found.iter().filter(|item| !left_out.contains(&item.segment)).collect();
            }
        }
        Self { digest, segments, tablets: tablets_of(store) }
    }

    /// A log of the whole table. The last of its segments is the end.
    pub(crate) fn of_segments(segments: Vec<OwnedSegment>, digest: Vec<DigestItem>) -> Self {
        Self { digest, segments, tablets: vec![lost(whole(TABLE), LogPosition::ZERO)] }
    }

    pub(crate) fn segment(&self, id: SegmentId) -> &OwnedSegment {
        self.segments.iter().find(|held| held.segment().claim().segment == id).unwrap()
    }

    fn end(&self) -> &OwnedSegment {
        self.segments.last().unwrap()
    }

    /// Has `standby` take over. Returns the takeover; `None` if it adopts nothing.
    pub(crate) fn take_over(
        &self,
        standby: &Store,
        follower: Follower,
    ) -> Result<Option<LogPosition>, ReplayError> {
        let replay = self.replay_tail(standby, follower)?;
        let Some(mut replay) = replay else { return Ok(None) };
        while replay.finish(standby)?.is_none() {
            make_durable(standby);
        }
        Ok(Some(self.serve(&mut replay, standby)))
    }

    /// The same, up to the finish of its replay.
    pub(crate) fn replay_tail(
        &self,
        standby: &Store,
        mut follower: Follower,
    ) -> Result<Option<Replay>, ReplayError> {
        let mut replay = begin(standby, &self.tablets);
        follower.follow_tablets(&self.tablets);
        while follower.step() == Ok(true) {}
        let end = self.end().segment().contents().len() as u64;
        let Some(tail) = replay.adopt(standby, follower, KEY, &self.digest, end, None) else {
            return Ok(None);
        };
        let tail = tail.iter().rev().map(|item| self.segment(item.segment));
        for segment in [self.end()].into_iter().chain(tail) {
            run_steps(standby, |at| replay.keep_tombstones(standby, &segment.segment(), at))?;
            replay_segment(&mut replay, standby, segment)?;
        }
        Ok(Some(replay))
    }

    fn serve(&self, replay: &mut Replay, store: &Store) -> LogPosition {
        let takeover = finish(replay, store).takeover;
        let taken =
            self.tablets.iter().map(|tablet| RecoveredTablet { range: tablet.range, takeover });
        make_durable(store);
        store.take_recovered(&Vec::from_iter(taken)).unwrap();
        takeover
    }

    /// Another master that has recovered the standby which adopted this log at `takeover`.
    pub(crate) fn recover_both(&self, standby: &Store, takeover: LogPosition) -> Store {
        let second = Self::of(standby, STANDBY);
        let target = empty(45);
        let mut replay = begin(&target, &second.tablets);
        let tablets = self.tablets.clone();
        replay.add_adopted(&AdoptedLog { master: MASTER, key: KEY, tablets, takeover }).unwrap();
        replay_segment(&mut replay, &target, second.end()).unwrap();
        for item in second.digest.iter().rev() {
            match item.segment.is_adopted() {
                true => replay_segment(&mut replay, &target, &self.as_adopted(item)),
                false => replay_segment(&mut replay, &target, second.segment(item.segment)),
            }
            .unwrap();
        }
        second.serve(&mut replay, &target);
        target
    }

    /// A segment as a backup shows it under the standby's name.
    fn as_adopted(&self, item: &DigestItem) -> OwnedSegment {
        let original = self.segment(item.segment.original()).segment();
        let claim = Claim { master: STANDBY, segment: item.segment, ..*original.claim() };
        let keys = LogKeys { own: KEY, adopted: Some((MASTER, KEY)) };
        OwnedSegment::verify(claim, item.certificate, original.contents().to_vec(), &keys).unwrap()
    }
}

/// Copies what can be copied. Returns whether the adoption has ended.
pub(crate) fn absorb_all(standby: &Store) -> bool {
    (0..MAX_STEPS).any(|_| {
        make_durable(standby);
        standby.absorb(Micros(0)) == StandbyStep::Idle
    })
}
