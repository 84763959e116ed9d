//! A program goes on with the table that `restore --replace` has put in the place of its own.

use std::iter::from_fn;
use std::sync::Once;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Bytes, Change, Error, Object};
use ramkeep_cluster::blocking::WAIT_TIMEOUT;

use super::support::{Place, client, cluster};
use crate::harness::{Cluster, await_that};

/// A cluster with a snapshot of the ordered table `t`. Each key has the value `saved` in the snapshot, and `later`
/// in the table.
struct SavedCluster {
    cluster: Cluster,
    place: Place,
    client: BlockingClient,
    table: BlockingTable,
}

impl SavedCluster {
    fn start(keys: u16, padding: usize) -> Self {
        let cluster = cluster(2, 1);
        let place = Place::new();
        let client = client(&cluster).with_deadline(WAIT_TIMEOUT);
        client.create_spread_table("t").unwrap();
        let table = client.create_ordered_table("t").unwrap();
        let write_all = |value: &str| {
            let value = value.to_owned() + &" ".repeat(padding);
            let items = Vec::from_iter((0..keys).map(|key| (format!("k{key}"), &value)));
            assert!(table.multi_write(&items).iter().all(Result::is_ok));
        };
        write_all("saved");
        place.run_on(&cluster, "create").json();
        write_all("later");
        Self { cluster, place, client, table }
    }

    fn restore(&self) {
        self.place.run_on(&self.cluster, "restore --replace").json();
    }

    /// A handle of a new client, which learns of a restore by itself.
    fn separate_handle(&self) -> BlockingTable {
        client(&self.cluster).with_deadline(WAIT_TIMEOUT).open_table("t").unwrap()
    }
}

fn value(object: Option<Object>) -> Bytes {
    object.expect("the key exists").value
}

#[test]
fn each_kind_of_call_goes_on_with_the_restored_table() -> Result<(), Error> {
    type Call = fn(&BlockingTable) -> Result<bool, Error>;
    let saved = SavedCluster::start(4, 0);
    let calls: [Call; 11] = [
        |table| Ok(value(table.read("k0")?) == "saved"),
        |table| Ok(table.multi_read(&["k0", "k1"])?.into_iter().map(value).eq(["saved"; 2])),
        |table| Ok(value(table.scan().next().transpose()?.map(|entry| entry.1)) == "saved"),
        |table| Ok(value(table.range(..).next().transpose()?.map(|entry| entry.1)) == "saved"),
        |table| Ok(table.range(..).count_objects()? == 4),
        BlockingTable::is_ordered,
        |table| table.create_index("name", "name").map(|()| true),
        |table| Ok(table.increment_within("n", 1, 0..)? == 1),
        |table| Ok(table.multi_increment(&[("n", 1)]) == [Ok(2)]),
        |table| table.update("updated", |_| Some("v")).map(|_| true),
        |table| table.lock("lock", WAIT_TIMEOUT)?.release(),
    ];
    let handles = calls.map(|_| saved.separate_handle());
    saved.restore();
    let restored = saved.client.open_table("t")?.id();
    for (number, (call, table)) in calls.iter().zip(handles).enumerate() {
        assert_eq!((call(&table), table.id()), (Ok(true), restored), "call {number}");
    }
    Ok(())
}

/// More items than a batch sends at once.
const LONG_BATCH: usize = 4_200;

/// A key of a batch. When the client first looks at the batch's last key, the table is restored.
struct TriggeringKey<'a>(Option<(&'a SavedCluster, &'a Once)>, &'static str);

impl AsRef<[u8]> for TriggeringKey<'_> {
    fn as_ref(&self) -> &[u8] {
        if let Some((saved, once)) = self.0 {
            once.call_once(|| saved.restore());
        }
        self.1.as_bytes()
    }
}

fn long_batch<'a>(
    saved: &'a SavedCluster,
    once: &'a Once,
    key: &'static str,
) -> impl Iterator<Item = TriggeringKey<'a>> {
    (1..=LONG_BATCH).map(move |at| TriggeringKey((at == LONG_BATCH).then_some((saved, once)), key))
}

#[test]
fn the_results_of_a_batch_come_from_one_table() {
    let saved = SavedCluster::start(1, 0);
    let once = Once::new();
    let read = saved.table.multi_read(&Vec::from_iter(long_batch(&saved, &once, "k0"))).unwrap();
    assert!(read.into_iter().all(|object| value(object) == "saved"));

    let once = Once::new();
    let items = Vec::from_iter(long_batch(&saved, &once, "n").map(|key| (key, 1)));
    let (sums, errors): (Vec<_>, Vec<_>) =
        saved.table.multi_increment(&items).into_iter().partition(Result::is_ok);
    assert!(!sums.is_empty() && !errors.is_empty());
    assert!(errors.iter().all(|error| *error == Err(Error::Timeout { maybe_applied: true })));
    assert_eq!(saved.table.increment("n", 0), Ok(sums.len() as i64));
}

planted::caught! {
    ramkeep_client::mutants::BATCH_MIXES_TABLES => the_results_of_a_batch_come_from_one_table,
}

#[test]
fn the_list_of_a_group_comes_from_one_table() -> Result<(), Error> {
    let saved = SavedCluster::start(1, 0);
    let group = saved.table.group("workers");
    let ttl = Duration::from_secs(600);
    let early = group.join("early", ttl)?;
    saved.place.run_on(&saved.cluster, "create").json();
    assert!(early.leave()?);
    let _late = group.join("late", ttl)?;
    let mut lists = saved.separate_handle().group("workers").watch();
    let mut next_values = || {
        let members = lists.next_within(WAIT_TIMEOUT).unwrap().unwrap();
        Vec::from_iter(members.into_iter().map(|member| member.value))
    };
    assert_eq!(next_values(), ["late"]);
    saved.restore();
    assert_eq!(next_values(), ["early"]);
    Ok(())
}

#[test]
fn handles_and_watches_go_on_through_two_restores() -> Result<(), Error> {
    let saved = SavedCluster::start(1, 0);
    let idle = saved.separate_handle();
    let mut states = saved.separate_handle().watch("k0");
    let mut changes = saved.separate_handle().watch_prefix("k");
    let mut next_value = || value(states.next_within(WAIT_TIMEOUT).unwrap().unwrap());
    let mut next_change = || changes.next_within(WAIT_TIMEOUT).unwrap().unwrap();
    assert_eq!((next_value(), next_change()), ("later".into(), Change::Reset));
    for _ in 0..2 {
        saved.restore();
        assert_eq!((next_value(), next_change()), ("saved".into(), Change::Reset));
        saved.table.write("k0", "again")?;
        assert_eq!((next_value(), next_change()), ("again".into(), Change::Written("k0".into())));
    }
    assert_eq!(value(idle.read("k0")?), "again");
    Ok(())
}

#[test]
fn a_lock_is_lost_with_its_table() -> Result<(), Error> {
    let saved = SavedCluster::start(1, 0);
    let other = saved.client.create_table("other")?;
    let guard = saved.table.lock("lock", Duration::from_secs(600))?;
    saved.restore();
    let guarded = saved.client.transact(|tx| {
        tx.require_lock(&guard);
        tx.write(&other, "k", "v");
        Ok(())
    });
    assert_eq!((guarded, other.read("k")?), (Err(Error::LockLost), None));
    await_that("the guard knows it", || !guard.is_held());
    let next = saved.table.try_lock("lock", WAIT_TIMEOUT)?.expect("the lock is free");
    assert!(next.token() > guard.token());
    assert_eq!((guard.release(), next.release()), (Ok(false), Ok(true)));
    Ok(())
}

#[test]
fn a_transaction_never_mixes_a_table_with_its_successor() -> Result<(), Error> {
    let saved = SavedCluster::start(2, 0);
    let SavedCluster { client, table, .. } = &saved;
    let [mut reading, mut writing] = [(); 2].map(|()| client.transaction());
    assert_eq!(value(reading.read(table, "k0")?), "later");
    writing.write(table, "first half", "v");
    let mut runs = 0;
    let seen = client.transact(|tx| {
        runs += 1;
        let first = value(tx.read(table, "k0")?);
        if runs == 1 {
            saved.restore();
        }
        tx.add(table, "commits", 1);
        Ok::<_, Error>([first, value(tx.read(table, "k1")?)])
    })?;
    assert_eq!((seen, runs), (["saved"; 2].map(Bytes::from), 2));
    assert_eq!(table.increment("commits", 0)?, 1);

    reading.read(table, "k1")?;
    writing.write(table, "second half", "v");
    assert_eq!([reading.commit(), writing.commit()], [const { Err(Error::Conflict) }; 2]);
    assert_eq!(table.multi_read(&["first half", "second half"])?, [None, None]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_scan_a_range_and_their_positions_never_mix_a_table_with_its_successor() -> Result<(), Error> {
    // More than a scan or a range reads ahead.
    let saved = SavedCluster::start(400, 40_000);
    let table = &saved.table;
    let unaware = [(); 4].map(|()| saved.separate_handle());
    let mut scan = table.scan();
    let mut range = table.range(..);
    scan.next().unwrap()?;
    range.next().unwrap()?;
    let in_scan = scan.last_position().unwrap().to_string().parse()?;
    let in_range = range.last_position().unwrap().to_string().parse()?;
    saved.restore();

    for mut rest in [Vec::from_iter(scan), Vec::from_iter(range)] {
        assert_eq!(rest.pop().unwrap().err(), Some(Error::TableNotFound));
        assert!(rest.into_iter().all(|entry| entry.unwrap().1.value.starts_with(b"later")));
    }
    table.read("k0")?;
    for [scanned, ranged] in [[table, table], [&unaware[0], &unaware[1]]] {
        assert_eq!(Vec::from_iter(scanned.scan().after(&in_scan)), [Err(Error::InvalidPosition)]);
        let rest = Vec::from_iter(ranged.range(..).after(&in_range));
        assert_eq!(rest, [Err(Error::InvalidPosition)]);
    }

    // A position of the restored table also fits a handle that has not met that table yet.
    let mut scan = table.scan();
    let mut range = table.range(..);
    scan.next().unwrap()?;
    range.next().unwrap()?;
    let rest = unaware[2].scan().after(&scan.last_position().unwrap());
    assert_eq!(rest.map(Result::unwrap).count(), 399);
    assert_eq!(unaware[3].range(..).after(&range.last_position().unwrap()).count_objects()?, 399);
    Ok(())
}

#[test]
fn a_dropped_table_stays_an_error_although_another_gets_its_name() -> Result<(), Error> {
    let saved = SavedCluster::start(1, 0);
    let of_first = saved.separate_handle();
    saved.restore();
    let of_second = saved.separate_handle();
    saved.table.read("k0")?;
    saved.client.drop_table("t")?;
    let assert_all_fail = || {
        for table in [&of_first, &of_second, &saved.table] {
            assert_eq!(table.write("k0", "v"), Err(Error::TableNotFound));
            let mut changes = table.watch_prefix("");
            let items = Vec::from_iter(from_fn(|| changes.next_within(WAIT_TIMEOUT)));
            assert_eq!(items, [Err(Error::TableNotFound)]);
        }
        let read = saved.client.transact(|tx| tx.read(&saved.table, "k0"));
        assert_eq!(read, Err(Error::TableNotFound));
    };
    assert_all_fail();
    let namesake = saved.client.create_table("t")?;
    assert_all_fail();
    saved.restore();
    assert_all_fail();
    assert_eq!(value(namesake.read("k0")?), "saved");
    Ok(())
}
