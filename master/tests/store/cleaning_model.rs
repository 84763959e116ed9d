//! Random changes, cleaning and slow backups. At any moment a recovery would find all durable data
//! and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_master::store::Store;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Entry;
use ramkeep_wire::{LogPosition, SegmentId, SplitMix64, Version};

use super::cleaning::SEGMENT;
use crate::rig::{TABLE, contents, each, mutate, store, whole};

/// A key's state after a mutation, and the mutation's log position.
struct Change {
    end: LogPosition,
    key: Vec<u8>,
    value: Option<(Version, Vec<u8>)>,
}

/// A store whose backups answer when they like.
struct Model {
    store: Store,
    random: SplitMix64,
    /// Closed segments that are on all backups.
    held: BTreeSet<SegmentId>,
    /// Survivors that are not yet.
    copied: Vec<SegmentId>,
    /// Each turn of the backups closes a survivor with probability `1 / close_odds`.
    close_odds: u64,
    /// Since the table was taken.
    changes: Vec<Change>,
    used: BTreeSet<(Vec<u8>, Version)>,
    takeover: LogPosition,
    /// Segments that have left the log.
    left: usize,
}

impl Model {
    fn new(seed: u64) -> Self {
        let store = store(true, SEGMENT, 6);
        let takeover = store.tablets().iter().next().unwrap().takeover;
        Self {
            store,
            random: SplitMix64(seed),
            held: BTreeSet::new(),
            copied: Vec::new(),
            close_odds: [2, 60][seed as usize % 2],
            changes: Vec::new(),
            used: BTreeSet::new(),
            takeover,
            left: 0,
        }
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..45 => self.change(),
            45..75 => {
                let free = self.random.below(8) as usize;
                let _ = self.store.clean(Some(free));
            }
            75..99 => self.backups_answer(),
            _ if self.random.below(3) == 0 => self.retake(),
            _ => self.check(),
        }
    }

    fn change(&mut self) {
        let key = vec![self.random.below(40) as u8; 1 + self.random.below(3) as usize];
        let value = vec![self.random.below(256) as u8; self.random.below(300) as usize];
        let removes = self.random.below(3) == 0;
        let answer = mutate(&self.store, TABLE, &key, (!removes).then_some(&value));
        if !answer.appended {
            assert!(matches!(answer.status, Status::RetryLater | Status::Ok));
            return;
        }
        let end = self.store.writer().log().appended_position();
        self.used.insert((key.clone(), answer.version));
        let value = (!removes).then_some((answer.version, value));
        self.changes.push(Change { end, key, value });
    }

    /// Delivers some of the messages to backups.
    fn backups_answer(&mut self) {
        let mut writer = self.store.writer();
        let log = writer.log_mut();
        self.copied.extend(log.take_survivors());
        for gone in log.take_gone() {
            assert!(self.held.remove(&gone), "{gone:?} was no closed segment");
            self.left += 1;
        }
        if !self.copied.is_empty() && self.random.below(self.close_odds) == 0 {
            let at = self.random.below(self.copied.len() as u64) as usize;
            let survivor = self.copied.swap_remove(at);
            self.held.insert(survivor);
            let durable = log.durability().position();
            log.survivor_closed(survivor);
            assert_eq!(log.durability().position(), durable, "it says so of heads");
        } else if let Some(previous) = log.previous_head() {
            self.held.insert(previous);
            log.predecessor_closed(previous);
        } else {
            let head = log.head();
            let length = log.info(head).unwrap().length;
            log.set_durable(head, length);
        }
    }

    /// Drops the table and takes it again. No earlier object may reappear.
    fn retake(&mut self) {
        assert!(self.store.drop_tables(&[TABLE]));
        self.takeover = self.store.take_tablets(&[whole(TABLE)]).unwrap()[0];
        self.changes.clear();
        self.used.clear();
    }

    /// Recovers the log from every end that backups may show.
    fn check(&self) {
        let (durable, appended, previous) = {
            let writer = self.store.writer();
            let log = writer.log();
            (log.durability().position(), log.appended_position(), log.previous_head())
        };
        if durable.segment() == appended.segment() {
            self.recover(durable);
            self.recover(appended);
        } else if previous == Some(durable.segment()) {
            self.recover(durable);
        }
    }

    fn recover(&self, end: LogPosition) {
        if end < self.takeover {
            return;
        }
        let mut last = contents(&self.store, end.segment());
        last.truncate(end.offset() as usize);
        let mut digest = Vec::new();
        each(&last, |_, entry| {
            if let Entry::Digest(found) = entry {
                digest = found.iter().collect();
            }
        });
        let mut keys: BTreeMap<Vec<u8>, (Version, bool, Vec<u8>)> = BTreeMap::new();
        let mut replay = |id: SegmentId, bytes: &[u8]| {
            each(bytes, |at, entry| {
                let (key, found) = match entry {
                    Entry::Object(object) => {
                        (object.key, (object.version, false, object.value.to_vec()))
                    }
                    Entry::Tombstone(dead) => (dead.key, (dead.version, true, Vec::new())),
                    _ => return,
                };
                if LogPosition::new(id, at as u32) < self.takeover {
                    return;
                }
                let name = (key.to_vec(), found.0);
                assert!(self.used.contains(&name), "{name:?} is of another stay");
                let known = keys.entry(name.0).or_insert_with(|| found.clone());
                if (found.0, found.1) > (known.0, known.1) {
                    *known = found;
                }
            });
        };
        for item in digest.iter().filter(|item| item.segment != end.segment()) {
            let id = item.segment;
            assert!(self.held.contains(&id), "{id:?} is named and not on backups");
            let bytes = contents(&self.store, id);
            assert_eq!(bytes.len(), item.length as usize);
            replay(id, &bytes);
        }
        replay(end.segment(), &last);
        let mut expected = BTreeMap::new();
        for change in self.changes.iter().filter(|change| change.end <= end) {
            expected.insert(change.key.clone(), change.value.clone());
        }
        expected.retain(|_, value| value.is_some());
        let alive = |(key, (version, dead, value)): (_, (_, bool, _))| {
            (!dead).then_some((key, Some((version, value))))
        };
        let found: BTreeMap<_, _> = keys.into_iter().filter_map(alive).collect();
        assert_eq!(found, expected, "recovered up to {end:?}");
    }
}

#[test]
fn whenever_a_master_dies_its_log_is_whole() {
    for seed in 0..24 {
        let mut model = Model::new(seed);
        for _ in 0..6_000 {
            model.step();
        }
        model.check();
        assert!(model.left > 20, "only {} segments were cleaned", model.left);
    }
}

planted::caught! {
    ramkeep_master::mutants::LEAVE_BEFORE_SURVIVORS => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::FREE_BEFORE_DURABLE => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::RELOCATE_THE_DEAD => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::SHOW_COPIES_UNASKED => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::FORGET_NEW_SURVIVORS => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::DIGEST_FORGETS_SURVIVOR => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::SURVIVOR_ABOVE_HEAD => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::SURVIVOR_MOVES_DURABLE => whenever_a_master_dies_its_log_is_whole,
}
