//! The masters count the objects of a range.

use std::time::Duration;

use ramkeep_client::Error;
use ramkeep_client::blocking::BlockingTable;
use ramkeep_cluster::blocking::WAIT_TIMEOUT;
use ramkeep_testkit::Cluster;

/// Writes the keys `00000` and so on. The field `rest` has their last two digits.
fn fill(table: &BlockingTable, objects: u64) {
    let item = |number| (format!("{number:05}"), format!(r#"{{"rest":{}}}"#, number % 100));
    assert!(table.multi_write(&Vec::from_iter((0..objects).map(item))).iter().all(Result::is_ok));
}

#[test]
fn a_count_is_the_number_of_objects_that_its_range_would_return() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(WAIT_TIMEOUT);
    for table in [client.create_table("whole")?, client.create_spread_table("spread")?] {
        assert_eq!(table.range(..).count_objects(), Err(Error::NotOrdered));
        assert_eq!(table.find("rest", "7").count_objects(), Err(Error::IndexNotFound));
        client.create_ordered_table(table.name())?;
        table.create_index("rest", "rest")?;
        assert_eq!(table.range(..).count_objects()?, 0);
        fill(&table, 1_000);
        table.write("text", r#"{"rest":"none"}"#)?;
        let mut begun = table.range(..).limit(300);
        assert_eq!(begun.by_ref().take(10).count(), 10);
        let position = begun.last_position().unwrap();
        let ranges = [
            (table.range(..), 1_001),
            (table.range("00100".."00200"), 100),
            (table.range("00100"..="00200").reverse(), 101),
            (table.range("z".."a"), 0),
            (table.prefix("0099"), 10),
            (table.range(..).limit(17), 17),
            (table.range(..).limit(0), 0),
            (table.prefix("0099").limit(17), 10),
            (table.range(..).after(&position), 991),
            (begun, 290),
            (table.find("rest", "7"), 10),
            (table.find_range("rest", 90..), 100),
            (table.find_range("rest", 9..=11), 30),
            (table.find_range("rest", "90"..), 101),
        ];
        for (number, (range, count)) in ranges.into_iter().enumerate() {
            assert_eq!(range.count_objects(), Ok(count), "range {number} of {}", table.name());
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_count_goes_on_over_many_pages() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(WAIT_TIMEOUT);
    client.create_spread_table("t")?;
    let table = client.create_ordered_table("t")?;
    table.create_index("rest", "rest")?;
    fill(&table, 25_000);
    assert_eq!(table.range(..).count_objects()?, 25_000);
    assert_eq!(table.range("01000"..).reverse().count_objects()?, 24_000);
    assert_eq!(table.range(..).limit(21_000).count_objects()?, 21_000);
    assert_eq!(table.find_range("rest", 10..).count_objects()?, 22_500);
    Ok(())
}

#[test]
fn a_count_leaves_out_objects_that_have_expired_or_were_removed() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let table = cluster.blocking_client().with_deadline(WAIT_TIMEOUT).create_ordered_table("t")?;
    let hour = Duration::from_secs(3_600);
    fill(&table, 10);
    table.expire("00003", hour)?;
    table.expire("00004", hour * 3)?;
    table.remove("00005")?;
    assert_eq!(table.range(..).count_objects()?, 9);
    cluster.advance_clock_blocking(hour * 2)?;
    assert_eq!(table.range(..).count_objects()?, 8);
    Ok(())
}
