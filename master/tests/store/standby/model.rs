//! A master changes and cleans its log at random, and its standby lags behind. The standby takes over at
//! any moment, goes on, and crashes at any moment too. No key ever differs from a model.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_master::mutants;
use ramkeep_master::store::{FollowedLog, Follower, ReplayError, Store};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::order::{RecoveredTablet, TabletGrant};
use ramkeep_wire::{KeyHash, LogPosition, Micros, SegmentId, SplitMix64, Version};

use crate::rig::{
    Connection, CrashedLog, MASTER, Objects, Reply, SEGMENT, TABLE, absorb_all, ask, empty,
    heads_are_durable, listing, log_of, lost, make_durable, mutate, objects_of, recover, store,
};
use crate::store::ranges;

planted::caught! {
    mutants::FOLLOW_UNNAMED_SURVIVOR => no_takeover_or_second_crash_changes_a_key,
    mutants::FOLLOW_RETURNED_RANGE => no_takeover_or_second_crash_changes_a_key,
    mutants::FOLLOW_SKIPS_NEW_TABLET => no_takeover_or_second_crash_changes_a_key,
    mutants::ADOPT_GONE_SEGMENTS => no_takeover_or_second_crash_changes_a_key,
    mutants::NO_ADOPTED_TOMBSTONE => no_takeover_or_second_crash_changes_a_key,
    mutants::ADOPTED_TOMBSTONES_DIE => no_takeover_or_second_crash_changes_a_key,
    mutants::TAIL_BURIES_NOTHING => no_takeover_or_second_crash_changes_a_key,
    mutants::TAIL_TRUSTS_VICTIM => no_takeover_or_second_crash_changes_a_key,
    mutants::ADOPTED_IGNORES_TAKEOVER => no_takeover_or_second_crash_changes_a_key,
}

const SEEDS: u64 = 250;
/// About half of the seeds end in an adoption.
const MIN_ADOPTIONS: usize = 100;
const KEYS: u64 = 48;
const LOWER: TabletGrant = TabletGrant { table: TABLE, first: KeyHash(0), last: KeyHash(1 << 63) };
const UPPER: TabletGrant =
    TabletGrant { table: TABLE, first: KeyHash((1 << 63) + 1), last: KeyHash(u64::MAX) };

/// The keys as clients have seen them, and the random generator that drives a store.
struct Model {
    random: SplitMix64,
    objects: Objects,
    /// The highest version that each key has had.
    highest: BTreeMap<Vec<u8>, Version>,
    /// Survivors that are not on all backups yet.
    copied: Vec<SegmentId>,
    /// Each turn of the backups closes a survivor with probability `1 / close_odds`.
    close_odds: u64,
    /// Number of hot keys, which get most changes.
    hot: u64,
}

impl Model {
    fn choose<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.below(all.len() as u64) as usize]
    }

    /// A key, and its next value unless it is to be removed.
    fn draw_change(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        let among = self.choose(&[self.hot, self.hot, self.hot, KEYS]);
        let key = vec![self.random.below(among) as u8];
        let mut value = ranges::value(self.random.below(10) as u32);
        value.resize(value.len().max(self.random.below(500) as usize), b' ');
        (key, (self.random.below(3) > 0).then_some(value))
    }

    fn record(&mut self, key: Vec<u8>, value: Option<Vec<u8>>, version: Version) {
        let Some(value) = value else {
            return drop(self.objects.remove(&key));
        };
        assert!(self.highest.insert(key.clone(), version) < Some(version), "{key:?} {version:?}");
        self.objects.insert(key, (version, value));
    }

    /// Changes a key without waiting for backups.
    fn change(&mut self, store: &Store) {
        let (key, value) = self.draw_change();
        if store.tablets().owned(TABLE, &key).is_none() {
            return;
        }
        let answer = mutate(store, TABLE, &key, value.as_deref());
        if answer.appended {
            self.record(key, value, answer.version);
        }
    }

    /// Changes a key as a client does.
    fn call(&mut self, store: &Store) {
        let (key, value) = self.draw_change();
        let op = if value.is_some() { Op::Write } else { Op::Remove };
        let reply = answer(store, op, &key, value.as_deref().unwrap_or_default());
        match reply.status {
            Status::Ok => self.record(key, value, reply.version),
            status => {
                assert!(matches!(status, Status::RetryLater | Status::WrongServer), "{status:?}");
            }
        }
    }

    fn clean(&mut self, store: &Store) {
        let _ = store.clean(Some(self.choose(&[2, 6, 1_000])));
    }

    fn backups_answer(&mut self, store: &Store) {
        let mut writer = store.writer();
        let log = writer.log_mut();
        self.copied.extend(log.take_survivors());
        log.take_gone();
        if !self.copied.is_empty() && self.random.below(self.close_odds) == 0 {
            let at = self.random.below(self.copied.len() as u64) as usize;
            log.survivor_closed(self.copied.swap_remove(at));
        } else {
            drop(writer);
            heads_are_durable(store);
        }
    }

    /// Reads every key as a client does.
    fn check(&self, store: &Store, when: &str) {
        let read = |key: Vec<u8>| {
            let reply = answer(store, Op::Read, &key, b"");
            assert!(matches!(reply.status, Status::Ok | Status::Absent | Status::WrongServer));
            (reply.status == Status::Ok).then_some((key, (reply.version, reply.value)))
        };
        self.compare(&all_keys().into_iter().filter_map(read).collect(), when);
    }

    /// Reads the index of the numbers, which have one digit. Other values are not in it. Returns false
    /// if the index has given way to the data.
    fn check_range(&self, store: &Store) -> bool {
        if !store.index_report().waiting.is_empty() {
            return false;
        }
        let numbered = self.objects.iter().filter(|(_, (_, value))| value[0] == b'{');
        let sorted = BTreeSet::from_iter(numbered.map(|(key, (_, value))| (value[5], key[0])));
        let keys = sorted.into_iter().map(|(_, key)| char::from(key)).collect();
        let reply = answer(store, Op::Range, &[0; 8], &ranges::request(KeyHash(u64::MAX)));
        assert_eq!(ranges::keys_of(&reply), Ok((keys, true)));
        true
    }

    fn compare(&self, found: &Objects, when: &str) {
        for key in all_keys() {
            let versions = [found, &self.objects].map(|all| all.get(&key).map(|object| object.0));
            assert!(found.get(&key) == self.objects.get(&key), "{key:?} {when}: {versions:?}");
        }
    }
}

fn all_keys() -> Vec<Vec<u8>> {
    (0..KEYS).map(|key| vec![key as u8]).collect()
}

fn answer(store: &Store, op: Op, key: &[u8], value: &[u8]) -> Reply {
    let mut client = Connection::default();
    let id = client.send(store, &[ask(op, key, value)])[0];
    heads_are_durable(store);
    client.release(store);
    client.replies().remove(&id).unwrap()
}

/// A live master, and its standby.
struct Followed {
    model: Model,
    master: Store,
    standby: Store,
    follower: Follower,
    /// The segments that the standby's backup has lent.
    lent: BTreeSet<SegmentId>,
    /// The inverse of the probability with which listing, lending and indexing run.
    lags: [u64; 3],
}

impl Followed {
    fn new(seed: u64) -> Self {
        let mut model = Model {
            random: SplitMix64(seed),
            objects: Objects::new(),
            highest: BTreeMap::new(),
            copied: Vec::new(),
            close_odds: 1,
            hot: 1,
        };
        model.close_odds = model.choose(&[1, 4, 30]);
        model.hot = model.choose(&[3, 8, KEYS]);
        let standby = empty(45);
        ranges::index(&standby, true);
        Self {
            lags: [(); 3].map(|()| model.choose(&[1, 1, 4, 20])),
            model,
            master: store(true, SEGMENT, 9),
            follower: Follower::new(&standby, MASTER).unwrap(),
            standby,
            lent: BTreeSet::new(),
        }
    }

    fn step(&mut self) {
        let [listing_lag, _, indexing_lag] = self.lags;
        match self.model.random.below(1_000) {
            0..400 => self.model.change(&self.master),
            400..650 => self.model.clean(&self.master),
            650..850 => self.model.backups_answer(&self.master),
            850..920 if self.model.random.below(listing_lag) == 0 => self.list(),
            920..997 if self.model.random.below(indexing_lag) == 0 => self.index(),
            997 => self.retake(),
            998.. => self.gain_upper_half(),
            _ => {}
        }
    }

    fn list(&mut self) {
        if self.follower.is_invalidated() {
            self.follower = Follower::new(&self.standby, MASTER).unwrap();
        }
        let log = listing(&self.master, |id| {
            self.lent.extend((self.model.random.below(self.lags[1]) == 0).then_some(id));
            self.lent.contains(&id)
        });
        self.follower.follow(FollowedLog { indexes: ranges::definitions(true), ..log });
    }

    fn index(&mut self) {
        for _ in 0..self.model.choose(&[1, 3, 30]) {
            self.follower.work().unwrap();
        }
    }

    /// The table leaves the master, and half of it comes back without objects.
    fn retake(&mut self) {
        assert!(self.master.drop_tables(&[TABLE]));
        self.master.take_tablets(&[LOWER]).unwrap();
        self.model.objects.clear();
        self.model.highest.clear();
    }

    /// The master recovers the other half. Its entries are indexed before a listing has that tablet.
    fn gain_upper_half(&mut self) {
        if self.master.tablets().owns_range(TABLE, UPPER.first, UPPER.last) {
            return;
        }
        let donor = store(true, SEGMENT, 9);
        for key in
            all_keys().into_iter().filter(|key| self.master.tablets().owned(TABLE, key).is_none())
        {
            make_durable(&donor);
            let version = answer(&donor, Op::Write, &key, &[7; 200]).version;
            self.model.record(key, Some(vec![7; 200]), version);
        }
        self.model
            .copied
            .drain(..)
            .for_each(|id| self.master.writer().log_mut().survivor_closed(id));
        let tablets = [lost(UPPER, LogPosition::ZERO)];
        let takeover = recover(&self.master, &tablets, &log_of(&donor, MASTER)).takeover;
        self.list();
        self.index();
        self.master.take_recovered(&[RecoveredTablet { range: UPPER, takeover }]).unwrap();
    }

    /// Crashes the master. If the standby adopts segments, returns whether it has kept its index.
    fn crash(self) -> Option<bool> {
        let Self { mut model, master, standby, follower, .. } = self;
        let crashed = CrashedLog::of_master(&master);
        let takeover = match crashed.take_over(&standby, follower) {
            Ok(Some(takeover)) => takeover,
            // In these small segments, the longer digest takes much of the memory.
            Ok(None) | Err(ReplayError::OutOfMemory) => return None,
            Err(error) => panic!("{error}"),
        };
        model.check(&standby, "after the takeover");
        model.copied.clear();
        model.hot = KEYS;
        let copying_lag = model.choose(&[2, 20, 1_000]);
        let mut has_index = true;
        for steps in [0, 60, 500] {
            for _ in 0..model.random.below(steps + 1) {
                match model.random.below(10) {
                    0..3 => model.call(&standby),
                    3..6 => model.clean(&standby),
                    6..9 => model.backups_answer(&standby),
                    _ if model.random.below(copying_lag) == 0 => _ = standby.absorb(Micros(0)),
                    _ => {}
                }
            }
            let next = crashed.recover_both(&standby, takeover);
            model.compare(&objects_of(&next, &all_keys()), "after a second crash");
            has_index &= model.check_range(&standby);
        }
        model.copied.drain(..).for_each(|id| standby.writer().log_mut().survivor_closed(id));
        assert!(absorb_all(&standby));
        model.compare(&objects_of(&standby, &all_keys()), "after the copying");
        let next = crashed.recover_both(&standby, takeover);
        model.compare(&objects_of(&next, &all_keys()), "without the adopted segments");
        Some(has_index)
    }
}

fn play(seed: u64) -> Option<bool> {
    let mut followed = Followed::new(seed);
    for _ in 0..100 + followed.model.random.below(1_200) {
        followed.step();
    }
    followed.crash()
}

#[test]
#[ignore = "long"]
fn no_takeover_or_second_crash_changes_a_key() {
    let adopted = Vec::from_iter((0..SEEDS).filter_map(play));
    let indexed = adopted.iter().filter(|has_index| **has_index).count();
    assert!(indexed as u64 > SEEDS / 4, "only {indexed} standbys have answered ranges");
    let adoptions = adopted.len();
    assert!(adoptions > MIN_ADOPTIONS, "only {adoptions} standbys have adopted segments");
}
