//! Checks and repairs.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::Error;
use ramkeep_resp::core::collections::CollectionState;
use ramkeep_resp::data::{CollectionDamage, CollectionRoot, part_key};
use ramkeep_resp::protocol::Reply;

use super::host::{run, run_beside, step};
use super::stage::{KEY, Stage, member};

const A_DAY: Duration = Duration::from_secs(24 * 3_600);

fn root(stage: &Stage) -> CollectionRoot {
    CollectionRoot::read(&stage.root().unwrap().value).unwrap()
}

/// Removes a part. In a new list and after a load, the leaves have the numbers from 1 on.
fn lose(stage: &Stage, number: u32) {
    let db_key = stage.db_key(&part_key(root(stage).id(), number));
    assert!(stage.cluster.get(&db_key).is_some());
    stage.cluster.set(db_key, None);
}

/// Checks and repairs, which must find the same damage.
#[track_caller]
fn repair(stage: &Stage) -> CollectionDamage {
    let before = stage.objects();
    let found = run(stage.check(false)).unwrap();
    assert_eq!(stage.objects(), before);
    let [CollectionState::Damaged(kind, damage)] = &found[..] else {
        panic!("{found:?}");
    };
    let repaired = CollectionState::Repaired(*kind, damage.clone());
    assert_eq!(run(stage.check(true)), Ok(vec![repaired]));
    stage.assert_sound();
    damage.clone()
}

#[test]
fn a_lost_leaf_takes_only_its_own_elements() {
    let stage = Stage::with("RPUSH #", 100);
    stage.ask("EXPIRE k 1000");
    let mut list = stage.texts("LRANGE k 0 -1");
    lose(&stage, 3);
    let refused = format!("{:?}", stage.ask_uncached("LRANGE k 0 -1"));
    assert!(refused.contains("`ramkeep resp check --repair`"), "{refused}");
    let damage = repair(&stage);
    assert_eq!((damage.lost(), damage.uncertain), (9, 0));
    assert_eq!((damage.gaps.len(), damage.gaps[0].clone()), (1, 18..27));
    list.drain(18..27);
    assert_eq!(stage.texts("LRANGE k 0 -1"), list);
    assert_eq!(stage.ask("TTL k"), Reply::Integer(1_000));
}

#[test]
fn a_lost_inner_node_takes_no_element() {
    for (add, read) in [
        ("HSET # %", "HVALS k"),
        ("RPUSH #", "LRANGE k 0 -1"),
        ("SADD #", "SORT k ALPHA"),
        ("ZADD % #", "ZRANGE k 0 -1"),
    ] {
        let stage = Stage::with(add, 500);
        run(stage.load(&stage.objects())).unwrap();
        let before = stage.texts(read);
        lose(&stage, root(&stage).highest_part());
        assert_eq!(repair(&stage).lost(), 0, "{add}");
        assert_eq!(stage.texts(read), before, "{add}");
    }
}

#[test]
fn either_entry_of_a_member_keeps_it_in_a_sorted_set() {
    // The entries by member come first, and those by score after them.
    for lost in [1..10, 15..24] {
        let stage = Stage::with("ZADD % #", 100);
        run(stage.load(&stage.objects())).unwrap();
        let before = stage.texts("ZRANGE k 0 -1");
        lost.for_each(|number| lose(&stage, number));
        let damage = repair(&stage);
        assert_eq!((damage.kept, damage.uncertain), (100, 0));
        assert_eq!(stage.texts("ZRANGE k 0 -1"), before);
        assert_eq!(stage.ask(&format!("ZRANK k {}", member(70))), Reply::Integer(70));
        assert_eq!(stage.ask("ZCOUNT k 10 19"), Reply::Integer(10));
    }
}

#[test]
fn any_mix_of_old_and_new_objects_keeps_the_fields_of_both_times() {
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let stage = Stage::with("HSET # old", 150);
        let old = stage.cluster.objects.borrow().clone();
        for at in 0..6 {
            stage.ask(&format!("HSET k {} new", member(at * 20)));
        }
        let is_taken_back = |_: &_| random.bool();
        for (key, object) in old.into_iter().filter(is_taken_back) {
            stage.cluster.put(key, Some(object));
        }
        run(stage.check(true)).unwrap();
        stage.assert_sound();
        assert_eq!(stage.texts("HKEYS k"), Vec::from_iter((0..150).map(member)));
    }
}

#[test]
fn a_root_of_an_earlier_time_finds_the_elements_that_splits_have_moved() {
    for (add, read) in [("SADD #", "SORT k ALPHA"), ("RPUSH #", "LRANGE k 0 -1")] {
        let stage = Stage::with(add, 100);
        let before = BTreeSet::from_iter(stage.texts(read));
        let old = stage.root().unwrap().value;
        for at in 100..130 {
            stage.ask(&add.replace('#', &format!("k {}", member(at))));
        }
        stage.cluster.set(stage.db_key(&KEY), Some((old, None)));
        assert_eq!(repair(&stage).lost(), 0);
        assert!(BTreeSet::from_iter(stage.texts(read)).is_superset(&before));
    }
}

#[test]
fn a_key_without_a_readable_element_is_removed() {
    let stage = Stage::with("SADD #", 18);
    (1..=3).for_each(|leaf| lose(&stage, leaf));
    assert_eq!(repair(&stage).lost(), 18);
    assert_eq!(stage.objects(), []);
}

#[test]
fn a_lost_part_0_or_free_list_is_mended_without_a_loss() {
    for is_first in [true, false] {
        let stage = Stage::with("RPUSH #", 1_000);
        stage.ask("LPOP k 800");
        stage.assert_sound();
        let list = stage.texts("LRANGE k 0 -1");
        let exported = run(stage.export());
        let mut free = stage.objects();
        free.retain(|(key, _)| exported.iter().all(|(other, _)| other != key));
        match is_first {
            true => lose(&stage, 0),
            false => stage.cluster.set(stage.db_key(&free[0].0), None),
        }
        assert_eq!(repair(&stage).kept, 200);
        assert_eq!(stage.texts("LRANGE k 0 -1"), list);
    }
}

#[test]
fn the_parts_of_a_lost_key_are_named_and_go_also_without_part_0() {
    let stage = Stage::with("SADD #", 100);
    let first = part_key(root(&stage).id(), 0);
    stage.cluster.set(stage.db_key(&KEY), None);
    assert_eq!(run(stage.check(false)), Ok(vec![CollectionState::Gone]));
    stage.cluster.set(stage.db_key(&first), None);
    stage.collect();
    assert!(!stage.objects().is_empty());
    run(stage.check(true)).unwrap();
    stage.collect();
    stage.wait(2 * A_DAY);
    stage.collect();
    assert_eq!(stage.objects(), []);
}

#[test]
fn a_repair_beside_the_removal_of_a_collection_leaves_nothing_behind() {
    for round_trips in 1.. {
        let stage = Stage::with("SADD #", 100);
        stage.ask("DEL k");
        let mut check = Box::pin(stage.check(true));
        if (0..round_trips).any(|_| step(check.as_mut()).is_ready()) {
            assert!(round_trips > 2, "the scan and the read of part 0 take one each");
            break;
        }
        stage.collect();
        run(check).unwrap();
        stage.collect();
        assert_eq!(stage.objects(), [], "after {round_trips} round trips");
    }
}

#[test]
fn a_value_that_no_front_has_written_is_named_and_stays() {
    let stage = Stage::with("SADD #", 1);
    let cut = Bytes::copy_from_slice(&stage.root().unwrap().value[..20]);
    stage.cluster.set(stage.db_key(&KEY), Some((cut, None)));
    let before = stage.objects();
    let found = run(stage.check(true)).unwrap();
    assert!(matches!(found[..], [CollectionState::Unreadable(_)]));
    assert_eq!(stage.objects(), before);
}

#[test]
fn a_check_beside_steady_writes_finds_no_damage() {
    let stage = Stage::with("RPUSH #", 300);
    let found = run_beside(stage.check(true), || {
        if !stage.cluster.is_reserved.get() {
            stage.ask("LMOVE k k LEFT RIGHT");
        }
    });
    assert_eq!(found, Ok(Vec::new()));
}

#[test]
pub(crate) fn a_repair_beside_writers_keeps_each_answered_write() {
    let stage = Stage::with("RPUSH #", 100);
    lose(&stage, 3);
    let mut answered = Vec::new();
    let found = run_beside(stage.check(true), || {
        let element = format!("pushed-{}", answered.len());
        if !stage.cluster.is_reserved.get()
            && let Reply::Integer(_) = stage.ask(&format!("RPUSH k {element}"))
        {
            answered.push(element);
        }
        stage.front.host.step_tasks();
    });
    assert!(matches!(found.unwrap()[..], [CollectionState::Repaired(..)]));
    assert_eq!(stage.texts("LRANGE k 91 -1"), answered);
    stage.assert_sound();
}

#[test]
fn a_repair_that_dies_or_lacks_room_loses_nothing() {
    for round_trips in 1.. {
        let stage = Stage::with("RPUSH #", 45);
        lose(&stage, 3);
        let mut length = 36;
        let mut check = Box::pin(stage.check(true));
        let has_ended = (0..round_trips).any(|_| {
            let is_pushed = !stage.cluster.is_reserved.get()
                && matches!(stage.ask("RPUSH k x"), Reply::Integer(_));
            length += usize::from(is_pushed);
            step(check.as_mut()).is_ready()
        });
        drop(check);
        stage.cluster.is_reserved.set(false);
        stage.wait(A_DAY);
        stage.collect();
        stage.cluster.room.set(Some(0));
        let before = stage.objects();
        let without_room = run(stage.check(true));
        assert!(matches!(without_room, Ok(_) | Err(Error::OutOfMemory)));
        assert_eq!(stage.objects(), before);
        stage.cluster.room.set(None);
        run(stage.check(true)).unwrap();
        assert_eq!(stage.texts("LRANGE k 0 -1").len(), length);
        stage.assert_sound();
        if has_ended {
            break;
        }
    }
}
