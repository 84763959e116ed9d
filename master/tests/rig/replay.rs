//! Replays of one store's log into another, without backups.

use ramkeep_master::store::{FinishedReplay, Replay, ReplayError, ReplayStep, Store};
use ramkeep_wire::entry::Entry;
use ramkeep_wire::order::{LostTablet, RecoveredTablet, TabletGrant};
use ramkeep_wire::segment::OwnedSegment;
use ramkeep_wire::{EndedClients, LogPosition, ServerId};

use super::{MASTER, Objects, SMALL_INDEX, TABLE, config, each_entry, log_of, make_durable, whole};

/// Small, but with room for a digest that names 60 segments.
pub(crate) const SEGMENT: u32 = 4_096;

/// A store without tablets.
pub(crate) fn empty(segments: u64) -> Store {
    let memory = SMALL_INDEX + (8 << 10) + segments * u64::from(SEGMENT);
    Store::new(config(ServerId(8), memory, SEGMENT)).unwrap()
}

pub(crate) fn lost(range: TabletGrant, takeover: LogPosition) -> LostTablet {
    LostTablet { range, takeover }
}

pub(crate) fn begin(store: &Store, tablets: &[LostTablet]) -> Replay {
    let mut replay = store.begin_replay(tablets).unwrap();
    while replay.purge(store).unwrap() {}
    replay
}

/// Replays a segment; the log rolls over as it must.
pub(crate) fn replay_segment(
    replay: &mut Replay,
    store: &Store,
    segment: &OwnedSegment,
) -> Result<(), ReplayError> {
    run_steps(store, |at| replay.step(store, &segment.segment(), at))
}

/// Calls `step` with each offset of a segment, and makes the log durable whenever it waits.
pub(crate) fn run_steps(
    store: &Store,
    mut step: impl FnMut(usize) -> Result<ReplayStep, ReplayError>,
) -> Result<(), ReplayError> {
    let mut at = 0;
    let mut waits = 0;
    loop {
        match step(at)? {
            ReplayStep::At(next) => at = next,
            ReplayStep::Wait(again) => {
                waits += 1;
                assert!(waits < 10_000, "the replay waits for ever");
                make_durable(store);
                at = again;
            }
            ReplayStep::Done => return Ok(()),
        }
    }
}

pub(crate) fn finish(replay: &mut Replay, store: &Store) -> FinishedReplay {
    loop {
        if let Some(finished) = replay.finish(store).unwrap() {
            make_durable(store);
            assert!(store.durability().reached(finished.end).is_some());
            return finished;
        }
        make_durable(store);
    }
}

pub(crate) fn recover(
    store: &Store,
    tablets: &[LostTablet],
    log: &[OwnedSegment],
) -> FinishedReplay {
    let mut replay = begin(store, tablets);
    for segment in log.iter().rev() {
        replay_segment(&mut replay, store, segment).unwrap();
    }
    finish(&mut replay, store)
}

pub(crate) fn objects_of(store: &Store, keys: &[Vec<u8>]) -> Objects {
    let guard = store.pin();
    let tablets = store.tablets();
    let mut found = Objects::new();
    for key in keys {
        if let Some(owned) = tablets.owned(TABLE, key)
            && let Some(object) = store.read(&guard, owned).object
        {
            found.insert(key.clone(), (object.version, object.value.to_vec()));
        }
    }
    found
}

/// Recovers the entries of [`TABLE`] from the position `from` on, and serves the table.
pub(crate) fn recover_table(store: &Store, from: LogPosition, log: &[OwnedSegment]) {
    let takeover = recover(store, &[lost(whole(TABLE), from)], log).takeover;
    store.take_recovered(&[RecoveredTablet { range: whole(TABLE), takeover }]).unwrap();
}

/// Another master that has recovered all of this one's.
pub(crate) fn recovered(store: &Store) -> Store {
    recovered_knowing(store, &[])
}

pub(crate) fn recovered_knowing(store: &Store, ended: &[EndedClients]) -> Store {
    let target = empty(200);
    let mut master = MASTER;
    each_entry(store, LogPosition(u64::MAX), |_, entry| {
        if let Entry::SegmentHeader(header) = entry {
            master = header.master;
        }
    });
    ended.iter().for_each(|page| target.clients_ended(page));
    recover_table(&target, LogPosition::ZERO, &log_of(store, master));
    target
}
