//! What a service needs of the client: typed values, numbers as bounds, and positions in its URLs.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingRange};
use ramkeep_client::{Error, RangePosition, Reject};
use serde_json::json;

use crate::harness::Cluster;

fn connected() -> (Cluster, BlockingClient) {
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "3", "--poll", "never"]);
    let client = BlockingClient::connect(cluster.coordinators.split(',')).unwrap();
    (cluster, client)
}

fn keys(range: BlockingRange) -> String {
    range.map(|found| char::from(found.unwrap().0[0])).collect()
}

#[test]
fn a_transaction_reads_several_tables_and_counts_with_a_time_to_live() -> Result<(), Error> {
    let (_cluster, client) = connected();
    let [one, other] = ["one", "other"].map(|name| client.create_table(name).unwrap());
    one.write("n", "12")?;
    other.write_json("pair", &(1, "a"))?;
    client.transact(|tx| {
        let found = tx.read_all(&[(&one, "n"), (&other, "n"), (&other, "pair")])?;
        assert_eq!(found[0].as_ref().unwrap().counter(), Some(12));
        assert!(found[1].is_none() && found[2].as_ref().unwrap().json() == Ok((1, 'a')));
        tx.increment_for(&one, "n", 1, Duration::from_secs(100))?;
        tx.increment_for(&one, "n", 1, Duration::from_secs(9_000))?;
        tx.write_json(&other, "pair", &[0.1, 0.2])
    })?;
    assert!(one.read("n")?.unwrap().ttl.unwrap() <= Duration::from_secs(100));
    assert_eq!((one.read_json("n")?, other.read_json("pair")?), (Some(14), Some([0.1, 0.2])));
    assert!(matches!(other.read_json::<String>("pair"), Err(Error::Json(_))));
    Ok(())
}

#[test]
fn a_nested_field_is_paged_by_numbers_and_keeps_its_index_in_a_snapshot() -> Result<(), Error> {
    let (cluster, client) = connected();
    let table = client.create_table("t")?;
    table.create_index("inner", "b.c")?;
    for (key, value) in
        [("a", json!(-1.5)), ("b", json!(4)), ("c", json!(10)), ("d", json!("text"))]
    {
        table.write_json(key, &json!({"b": {"c": value}}))?;
    }
    assert_eq!(keys(table.find_range("inner", -2.0..10.0)), "ab");
    assert_eq!(keys(table.find_range("inner", 4..).reverse()), "cb");

    let mut page = table.find_range("inner", 0..);
    page.next().unwrap()?;
    let text = page.last_position().unwrap().to_string();
    assert_eq!(keys(table.find_range("inner", 0..).after(&text.parse()?)), "c");
    let foreign = table.find_range("inner", 1..).after(&text.parse()?);
    assert_eq!(Vec::from_iter(foreign), [Err(Error::InvalidPosition)]);
    assert_eq!(text[1..].parse::<RangePosition>(), Err(Error::InvalidPosition));

    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    cluster.json(&["snapshot", "create", place]);
    client.drop_table("t")?;
    cluster.json(&["snapshot", "restore", place]);
    assert_eq!(keys(client.open_table("t")?.find_range("inner", 4..=4)), "b");
    Ok(())
}

#[test]
fn a_value_that_would_not_read_back_is_not_written() -> Result<(), Error> {
    let (_cluster, client) = connected();
    let table = client.create_table("t")?;
    let extremes = (f64::MAX, f32::MIN_POSITIVE, u128::MAX, i128::MIN, None::<f64>, 0.5..1.5);
    table.write_json("k", &extremes)?;
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let refusal =
            Error::Json(format!(r#"JSON has no number for {number} (table "t", key "k")"#));
        let nested = BTreeMap::from([("a", vec![(1, Ok::<_, ()>(Some(0.0..number)))])]);
        assert_eq!(table.write_json("k", &number).unwrap_err(), refusal);
        assert_eq!(table.write_json("k", &(number as f32)).unwrap_err(), refusal);
        assert_eq!(client.transact(|tx| tx.write_json(&table, "k", &nested)), Err(refusal));
    }
    assert_eq!(table.read_json("k")?, Some(extremes));

    let deepest = (0..127).fold(json!(1), |inner, _| json!([inner]));
    table.write_json("k", &deepest)?;
    let too_deep = json!({"a": deepest});
    assert!(serde_json::from_str::<serde_json::Value>(&too_deep.to_string()).is_err());
    assert!(table.write_json("k", &too_deep).unwrap_err().to_string().contains("127 levels"));
    assert_eq!(table.read_json("k")?, Some(deepest));
    Ok(())
}

#[test]
fn a_typed_view_has_times_to_live_conditions_and_updates_also_in_transactions() -> Result<(), Error>
{
    let (_cluster, client) = connected();
    let carts = client.create_table("carts")?.typed::<Vec<u8>>();
    let hour = Duration::from_hours(1);
    let push = |item| move |old: Option<Vec<u8>>| Some([old?, vec![item]].concat());
    let first = carts.put("a", &vec![0], Some(hour), Reject::exists())?;
    let second = carts.put_keeping_ttl("a", &vec![1], Reject::unless_version(first))?;
    let stale = carts.put("a", &vec![], None, Reject::unless_version(first));
    assert_eq!(stale, Err(Error::Rejected { version: Some(second) }));
    assert!(carts.update("a", push(2))?.is_some());
    assert_eq!(carts.update("none", push(2))?, None);
    client.transact(|tx| {
        tx.typed(&carts).write_for("b", &vec![], hour)?;
        tx.typed(&carts).write("c", &vec![])?;
        ["a", "b", "c", "none"]
            .iter()
            .try_for_each(|key| tx.typed(&carts).update(key, push(3)).map(drop))
    })?;
    let stored = carts.multi_read(&["a", "b", "c", "none"])?.into_iter().flatten();
    let stored = Vec::from_iter(stored.map(|cart| (cart.value, cart.ttl.is_some())));
    assert_eq!(stored, [(vec![1, 2, 3], true), (vec![3], true), (vec![3], false)]);
    assert!(carts.touch("c", hour)?.unwrap().ttl.is_some());
    Ok(())
}

#[test]
fn a_value_of_another_type_is_named_and_kept_and_ends_no_stream() -> Result<(), Error> {
    let (_cluster, client) = connected();
    let table = client.create_ordered_table("t")?;
    let flags = table.typed::<bool>();
    table.write("a\n", "maybe")?;
    flags.write("b", &true)?;
    let error = flags.update("a\n", |_| Some(true)).unwrap_err();
    assert!(error.to_string().ends_with(r#"(table "t", key "a\n")"#), "{error}");
    assert_eq!(table.read_json::<bool>("a\n"), Err(error.clone()));
    let values = flags.entries(table.prefix("")).map(|entry| Ok(entry?.1.value));
    assert_eq!(Vec::from_iter(values), [Err(error.clone()), Ok(true)]);
    assert_eq!(flags.scan().filter(Result::is_ok).count(), 1);
    let mut watch = flags.watch("a\n");
    assert_eq!(watch.next(), Some(Err(error)));
    flags.write("a\n", &true)?;
    assert!(watch.next().unwrap()?.unwrap().value);
    Ok(())
}

#[test]
fn a_typed_update_refuses_a_counter_alone_and_in_a_transaction() -> Result<(), Error> {
    let (_cluster, client) = connected();
    let table = client.create_table("t")?;
    let numbers = table.typed::<i64>();
    let double = |old: Option<i64>| old.map(|old| 2 * old);
    table.increment("counter", 21)?;
    let before = table.read("counter")?;
    assert_eq!(numbers.update("counter", double), Err(Error::IsACounter));
    assert_eq!(numbers.update("counter", |_| None), Ok(None));
    // The transaction commits, so a change beside the error would show.
    client.transact(|tx| {
        assert_eq!(tx.typed(&numbers).update("counter", double), Err(Error::IsACounter));
        assert_eq!(tx.typed(&numbers).update("counter", |_| None), Ok(false));
        tx.increment(&table, "new", 1)?;
        assert_eq!(tx.typed(&numbers).update("new", double), Err(Error::IsACounter));
        tx.typed(&numbers).write("text", &21)?;
        tx.typed(&numbers).update("text", double)
    })?;
    assert_eq!(table.read("counter")?, before);
    let stored = numbers.multi_read(&["counter", "new", "text"])?.into_iter().flatten();
    assert_eq!(Vec::from_iter(stored.map(|number| number.value)), [21, 1, 42]);
    Ok(())
}
