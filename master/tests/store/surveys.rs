//! How the masters of a table divide its quota by surveys.

use std::time::Duration;

use ramkeep_master::store::Store;
use ramkeep_wire::access::Access;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::quota::{QuotaClaim, QuotaHolding};
use ramkeep_wire::{KeyHash, LogPosition, Micros, SegmentId, ServerId, SplitMix64, WallTime};

use crate::rig::{
    Connection, TABLE, ask, begin, config, finish, log_of, lost, make_durable, replay_segment,
};

const QUOTA: u64 = 24_000;
/// The bytes of a key and its value.
const OBJECT: usize = 500;
const TICK: Duration = Duration::from_millis(10);

fn id(master: usize) -> ServerId {
    ServerId(master as u64 + 1)
}

fn quarter(number: u64) -> TabletGrant {
    let first = number << 62;
    TabletGrant { table: TABLE, first: KeyHash(first), last: KeyHash(first + u64::MAX / 4) }
}

/// Four masters with a quarter of the table each.
struct Masters {
    stores: Vec<Store>,
    /// The master that neither sends nor answers.
    silent: Option<usize>,
    now: Micros,
    keys: u32,
}

impl Masters {
    fn new() -> Self {
        let store = |master: usize| {
            let store = Store::new(config(id(master), 2 << 20, 16 << 10)).unwrap();
            store.take_tablets(&[quarter(master as u64)]).unwrap();
            store.tick_quotas(Micros(0));
            store
        };
        Self { stores: (0..4).map(store).collect(), silent: None, now: Micros(0), keys: 0 }
    }

    fn limit(&self, quota: u64, policy: EvictionPolicy) {
        let mut access = Access::default();
        access.set_quota(TABLE, Some(quota)).unwrap();
        access.set_eviction(TABLE, policy).unwrap();
        self.stores.iter().for_each(|store| store.set_access(access.clone()));
    }

    fn used(&self) -> u64 {
        self.stores.iter().map(|store| store.table_bytes(TABLE)).sum()
    }

    fn others(&self, master: usize) -> impl Iterator<Item = usize> {
        (0..4).filter(move |other| *other != master && Some(*other) != self.silent)
    }

    /// Lets each master tick, survey and evict.
    fn tick(&mut self) {
        self.now = self.now + TICK;
        for master in self.others(usize::MAX) {
            let store = &self.stores[master];
            store.tick_quotas(self.now);
            let claims = store.begin_quota_survey();
            let answer =
                |at: usize| (id(at), self.stores[at].answer_quota_survey(id(master), &claims));
            store.end_quota_survey(&claims, &Vec::from_iter(self.others(master).map(answer)));
            while store.evict(WallTime::default()).is_urgent {}
        }
    }

    fn new_key(&mut self, master: usize) -> [u8; 4] {
        loop {
            self.keys += 1;
            let key = self.keys.to_le_bytes();
            if self.stores[master].tablets().owned(TABLE, &key).is_some() {
                return key;
            }
        }
    }

    fn try_write(&self, master: usize, key: [u8; 4], bytes: usize) -> Status {
        let value = vec![0; bytes - key.len()];
        let store = &self.stores[master];
        make_durable(store);
        Connection::default().call_durably(store, ask(Op::Write, &key, &value)).status
    }

    /// Writes a new key as a client does, which retries for a while.
    fn write(&mut self, master: usize, bytes: usize) -> Status {
        let key = self.new_key(master);
        for _ in 0..20 {
            match self.try_write(master, key, bytes) {
                Status::RetryLater => self.tick(),
                status => return status,
            }
        }
        Status::RetryLater
    }

    fn fill(&mut self, master: usize, objects: usize) {
        (0..objects).for_each(|at| assert_eq!(self.write(master, OBJECT), Status::Ok, "{at}"));
    }

    fn empty(&self, master: usize) {
        for key in (1..=self.keys).map(u32::to_le_bytes) {
            Connection::default().call_durably(&self.stores[master], ask(Op::Remove, &key, b""));
        }
    }
}

#[test]
fn one_master_may_hold_the_whole_quota_and_its_room_passes_on_at_once() {
    let mut masters = Masters::new();
    masters.fill(0, 16);
    masters.limit(QUOTA, EvictionPolicy::None);
    masters.fill(0, 31);
    assert_eq!(masters.write(1, OBJECT + 1), Status::QuotaExceeded);
    masters.fill(1, 1);
    (0..4).for_each(|master| assert_eq!(masters.write(master, 5), Status::QuotaExceeded));
    masters.empty(0);
    assert_eq!(masters.write(2, 15_000), Status::Ok);
}

#[test]
fn a_cache_evicts_only_when_the_whole_table_is_full() {
    let mut masters = Masters::new();
    masters.fill(0, 40);
    masters.limit(QUOTA, EvictionPolicy::All);
    (0..30).for_each(|_| masters.tick());
    masters.fill(0, 4);
    assert_eq!(masters.used(), 44 * OBJECT as u64);
    // This master has nothing to evict.
    assert_eq!(masters.write(1, 8_000), Status::Ok);
    for round in 0..200 {
        masters.fill(round % 4, 1);
        assert!(masters.used() <= QUOTA);
    }
    assert!(masters.used() > QUOTA / 2, "{}", masters.used());
    masters.limit(QUOTA / 2, EvictionPolicy::All);
    (0..100).for_each(|_| masters.tick());
    assert!((QUOTA / 3..=QUOTA / 2).contains(&masters.used()), "{}", masters.used());
}

#[test]
fn a_write_that_is_longer_than_its_victim_is_not_evicted_for_the_rest() {
    let mut masters = Masters::new();
    masters.limit(QUOTA, EvictionPolicy::All);
    for (master, bytes) in [(0, 7_000), (1, 7_000), (2, 7_000), (0, 7_001)] {
        assert_eq!(masters.write(master, bytes), Status::Ok);
    }
    // The search for victims rests for a while after it has found none.
    let later = WallTime::default() + Duration::from_secs(1);
    assert_eq!(masters.stores[0].evict(later).removed, 0);
    assert_eq!(masters.used(), 21_001);
}

#[test]
fn a_request_to_evict_spares_later_writes() {
    let mut masters = Masters::new();
    masters.limit(QUOTA, EvictionPolicy::All);
    masters.fill(0, 1);
    let key = masters.new_key(0);
    let store = &masters.stores[0];
    let claim = QuotaClaim { table: TABLE, claim: 0, max_spare: QUOTA, evict_to: Some((id(0), 0)) };
    assert_eq!(store.answer_quota_survey(id(1), &[claim])[0].bytes, OBJECT as u64);
    while store.evict(WallTime::default()).is_urgent {}
    assert_eq!(masters.used(), 0);
    assert_eq!(masters.try_write(0, key, OBJECT), Status::Ok);
    while store.evict(WallTime::default() + Duration::from_secs(1)).is_urgent {}
    assert_eq!(masters.used(), OBJECT as u64);
}

#[test]
fn a_cache_that_was_full_evicts_nothing_after_another_master_has_emptied() {
    let mut masters = Masters::new();
    masters.limit(QUOTA, EvictionPolicy::All);
    masters.fill(0, 40);
    masters.fill(1, 10);
    (0..30).for_each(|_| masters.tick());
    masters.empty(0);
    (0..30).for_each(|_| masters.tick());
    let before = masters.used();
    for _ in 0..20 {
        masters.fill(1, 1);
        let store = &masters.stores[1];
        let claims = store.begin_quota_survey();
        assert_eq!(store.evict(WallTime::default()).removed, 0);
        let answer = |at: usize| (id(at), masters.stores[at].answer_quota_survey(id(1), &claims));
        store.end_quota_survey(&claims, &Vec::from_iter(masters.others(1).map(answer)));
    }
    assert_eq!(masters.used(), before + 20 * OBJECT as u64);
}

#[test]
fn a_cache_that_was_full_evicts_nothing_after_another_master_has_emptied_and_crashed() {
    let mut masters = Masters::new();
    masters.fill(0, 40);
    masters.limit(QUOTA, EvictionPolicy::All);
    masters.fill(1, 2);
    (0..30).for_each(|_| masters.tick());
    masters.empty(0);
    (0..60).for_each(|_| masters.tick());
    masters.silent = Some(0);
    masters.fill(1, 20);
    (0..30).for_each(|_| masters.tick());
    assert_eq!(masters.used(), 22 * OBJECT as u64);
}

#[test]
fn a_silent_master_keeps_its_part_of_the_quota() {
    let mut masters = Masters::new();
    masters.limit(QUOTA, EvictionPolicy::None);
    masters.fill(0, 30);
    masters.silent = Some(0);
    masters.fill(1, 4);
    while masters.write(1, OBJECT) == Status::Ok {}
    assert!(masters.used() <= QUOTA, "{}", masters.used());
    masters.silent = None;
    while masters.write(1, OBJECT) == Status::Ok {}
    assert_eq!(masters.used(), QUOTA);
}

#[test]
fn objects_that_are_on_their_way_to_another_master_count_once() {
    let mut masters = Masters::new();
    masters.limit(QUOTA, EvictionPolicy::All);
    masters.fill(0, 30);
    let target = &masters.stores[1];
    let mut replay = begin(target, &[lost(quarter(0), LogPosition::new(SegmentId(1), 0))]);
    for segment in log_of(&masters.stores[0], id(0)) {
        replay_segment(&mut replay, target, &segment).unwrap();
    }
    finish(&mut replay, target);
    masters.fill(1, 10);
    (0..30).for_each(|_| masters.tick());
    assert_eq!(masters.used(), 70 * OBJECT as u64);

    masters.silent = Some(0);
    masters.stores[1].take_tablets(&[quarter(0)]).unwrap();
    masters.limit(QUOTA, EvictionPolicy::None);
    masters.fill(2, 8);
    assert_eq!(masters.write(2, 5), Status::QuotaExceeded);
}

/// The claims of a master's open survey, and the answers so far.
type OpenSurvey = (Vec<QuotaClaim>, Vec<(ServerId, Vec<QuotaHolding>)>);

#[test]
fn surveys_that_overlap_give_no_room_twice() {
    for seed in 0..20 {
        let mut random = SplitMix64(seed);
        let mut masters = Masters::new();
        masters.limit(QUOTA, EvictionPolicy::None);
        let mut open: [Option<OpenSurvey>; 4] = Default::default();
        let mut keys = [0, 1, 2, 3].map(|master| masters.new_key(master));
        for _ in 0..600 {
            let master = random.below(4) as usize;
            if masters.try_write(master, keys[master], 5_000) != Status::RetryLater {
                keys[master] = masters.new_key(master);
            }
            assert!(masters.used() <= QUOTA, "seed {seed}");
            let master = random.below(4) as usize;
            let store = &masters.stores[master];
            let (claims, answers) =
                open[master].get_or_insert_with(|| (store.begin_quota_survey(), Vec::new()));
            if let Some(next) = masters.others(master).nth(answers.len()) {
                answers
                    .push((id(next), masters.stores[next].answer_quota_survey(id(master), claims)));
            } else {
                store.end_quota_survey(claims, answers);
                open[master] = None;
            }
        }
        assert_eq!(masters.used(), 20_000, "seed {seed}");
    }
}

planted::caught! {
    ramkeep_master::mutants::HIDE_OPEN_CLAIM => surveys_that_overlap_give_no_room_twice,
}
