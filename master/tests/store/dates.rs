//! Dated reads tell since when a key has had its state.

use ramkeep_master::store::Store;
use ramkeep_wire::TableId;
use ramkeep_wire::data::{Op, ReadDates, Status};
use ramkeep_wire::transaction::{Change, Watch, WatchPurpose};

use super::transactions::{filled, locks};
use crate::rig::{Reply, plain, whole};

fn read(store: &Store, key: &[u8]) -> Reply {
    let mut item = Vec::new();
    Watch { purpose: WatchPurpose::Date, ..Watch::default() }.write(&mut item);
    plain(store, Op::Watch, key, &item)
}

fn dates(store: &Store, key: &[u8]) -> ReadDates {
    ReadDates::read(&read(store, key).value).unwrap()
}

#[test]
fn a_change_is_later_than_every_time_that_was_told_before_it() {
    let store = filled();
    for op in [Op::Write, Op::Remove, Op::Write] {
        let told = dates(&store, b"k").now;
        plain(&store, Op::Write, b"other", b"");
        assert!(dates(&store, b"k").since <= told);
        plain(&store, op, b"k", b"");
        assert!(dates(&store, b"k").since > told, "{op:?}");
    }
    assert!(locks(&store, 1, b"k", Change::Write, b"new"));
    assert_eq!(read(&store, b"k").status, Status::RetryLater);
}

#[test]
fn a_takeover_dates_all_keys_anew() {
    let store = filled();
    let told = dates(&store, b"k").now;
    store.take_tablets(&[whole(TableId(9))]).unwrap();
    assert!(dates(&store, b"k").since > told && dates(&store, b"none").since > told);
}

planted::caught! {
    ramkeep_master::mutants::DATE_IGNORES_REMOVAL => a_change_is_later_than_every_time_that_was_told_before_it,
    ramkeep_master::mutants::DATE_IGNORES_TAKEOVER => a_takeover_dates_all_keys_anew,
}
