//! Estimates the data in ranges of key hashes. The hash spreads a table's keys evenly.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::entry::{OPTIONAL_LEN, object_len};
use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::order::{LastReport, OrderReply, TabletGrant};
use ramkeep_wire::placement::TableSamples;
use ramkeep_wire::{KeyHash, TableId};

use crate::state::width;
use crate::store::{Store, Writer};

/// No tablet is split for less than `1 / MIN_SPLIT_DIVISOR` of an offer.
const MIN_SPLIT_DIVISOR: u64 = 8;
/// A table with `1 / LARGE_TABLE` of a master's bytes contributes proportionally to each offer. So
/// it stays spread over all masters, and its load follows its bytes.
const LARGE_TABLE: u64 = 16;
/// No range moves for less than `1 / MIN_MOVE_DIVISOR` of the operations.
const MIN_MOVE_DIVISOR: usize = 16;

/// The memory that a tablet is estimated to take, and its range.
type SizedTablet = (u64, TabletGrant);

/// The served part of a table's figure. The `whole` includes objects that are replayed, or wait for the sweep.
fn served_part(writer: &Writer, table: TableId, whole: u64) -> u64 {
    let part = u128::from(whole) * u128::from(writer.quotas().served(table));
    (part / u128::from(writer.quotas().counts(table).bytes.max(1))) as u64
}

/// The live bytes and the objects of a table in the ranges that this master serves. They follow from its own
/// objects, so a table weighs the same wherever it lies.
fn served_size(writer: &Writer, table: TableId) -> (u64, u64) {
    let counts = writer.quotas().counts(table);
    // The bytes include those of adopted objects that have yet to be copied, but the numbers do not.
    let adopted = writer.adoptions.active.as_ref().map(|it| it.remainder.objects_of(table));
    let adopted = adopted.unwrap_or_default();
    let objects = counts.keys + counts.parts + adopted.keys + adopted.parts;
    let expiries = (counts.expiring + adopted.expiring) * OPTIONAL_LEN as u64;
    let served = |whole: u64| served_part(writer, table, whole);
    (served(counts.bytes + objects * object_len(0, 0) as u64 + expiries), served(objects))
}

/// The memory that a table takes in the ranges that this master serves: its entries, its places in the hash
/// index, its sort keys, and the ends of segments that objects of its mean size leave unused.
fn served_memory(writer: &Writer, table: TableId) -> u64 {
    let (entries, objects) = served_size(writer, table);
    let segment = writer.log().segment_size() as u64;
    let mean = (entries / objects.max(1)).min(segment / 2);
    let ends = u128::from(entries) * u128::from(mean) / u128::from(segment - mean);
    let sort_keys = served_part(writer, table, writer.sort_keys_of(table));
    MasterStats { live: entries, objects, ..MasterStats::default() }.takes()
        + sort_keys
        + ends as u64
}

/// A `figure` of each table, for each of its hash values that this master owns.
fn densities(store: &Store, figure: impl Fn(&Writer, TableId) -> u64) -> BTreeMap<TableId, f64> {
    let mut widths = BTreeMap::<TableId, f64>::new();
    for tablet in store.tablets().iter() {
        *widths.entry(tablet.range.table).or_default() += width(&tablet.range) as f64;
    }
    let writer = store.writer();
    let density = |(table, hashes): (TableId, f64)| (table, figure(&writer, table) as f64 / hashes);
    widths.into_iter().map(density).collect()
}

/// Estimates the entry bytes and the overhead of these owned ranges.
pub(crate) fn estimate(store: &Store, ranges: &[TabletGrant]) -> (u64, LastReport) {
    let in_ranges = |densities: BTreeMap<TableId, f64>| -> f64 {
        let density = |range: &TabletGrant| densities.get(&range.table).copied().unwrap_or(0.0);
        ranges.iter().map(|range| density(range) * width(range) as f64).sum()
    };
    let bytes = in_ranges(densities(store, |writer, table| served_size(writer, table).0));
    let objects = in_ranges(densities(store, |writer, table| served_size(writer, table).1));
    let stats = store.stats();
    let part = |whole: u64, some: f64, all: u64| {
        (whole as f64 * (some / all.max(1) as f64).min(1.0)) as u64
    };
    let overhead = LastReport {
        reserved: part(stats.reserved, objects, stats.objects),
        objects: objects as u64,
        unused: part(stats.unused, bytes, stats.live),
    };
    (bytes as u64, overhead)
}

/// The memory that these tables take.
pub(crate) fn weigh_memory(store: &Store, tables: &[TableId]) -> OrderReply {
    let writer = store.writer();
    let tables = Vec::from_iter(tables.iter().map(|table| served_memory(&writer, *table)));
    OrderReply::WeighedMemory { tables, taken: writer.memory_account().taken() }
}

/// The master's latest sampled operations, by table.
pub(crate) fn sampled_tables(store: &Store) -> Vec<TableSamples> {
    let mut samples = store.samples.lock().locations();
    samples.iter_mut().for_each(|(table, _)| *table = table.base());
    samples.sort_unstable();
    let count = |of_table: &[(TableId, KeyHash)]| TableSamples {
        table: of_table[0].0,
        samples: of_table.len() as u16,
        of_hottest_key: of_table.chunk_by(PartialEq::eq).map(<[_]>::len).max().unwrap_or(0) as u16,
    };
    samples.chunk_by(|sample, next| sample.0 == next.0).map(count).collect()
}

fn sized_tablets(store: &Store) -> Vec<SizedTablet> {
    let densities = densities(store, served_memory);
    let sized = |range: TabletGrant| {
        let density = densities.get(&range.table).copied().unwrap_or_default();
        ((density * width(&range) as f64) as u64, range)
    };
    store.tablets().iter().map(|tablet| sized(tablet.range)).collect()
}

/// Chooses ranges that take about `bytes` of memory. Only a request for all includes empty tablets.
pub(crate) fn offer(
    store: &Store,
    bytes: u64,
    may_split: bool,
    kept: &[TableId],
) -> Vec<TabletGrant> {
    let mut all = sized_tablets(store);
    let kept = BTreeSet::from_iter(kept);
    all.retain(|(_, range)| !kept.contains(&range.table));
    // Adopted ranges move away first while adopted data does not fit.
    let offered = choose(&adopted_among(store, &all), bytes, may_split);
    // The adopted ranges may be empty, while the master's own data leaves no room to end the adoption.
    if offered.is_empty() { choose(&all, bytes, may_split) } else { offered }
}

/// As many of the adopted tablets as fit in one move.
pub(crate) fn offer_adopted(store: &Store) -> Vec<TabletGrant> {
    choose(&adopted_among(store, &sized_tablets(store)), u64::MAX, false)
}

fn adopted_among(store: &Store, tablets: &[SizedTablet]) -> Vec<SizedTablet> {
    let writer = store.writer();
    let adoption = writer.adoptions.served(writer.replays());
    let is_adopted =
        |(_, range): &SizedTablet| adoption.is_some_and(|adoption| adoption.overlaps(range));
    tablets.iter().copied().filter(is_adopted).collect()
}

/// Chooses the hottest range that has at most `per_mille` of the recent operations and holds at
/// most `bytes`.
pub(crate) fn offer_hot(store: &Store, per_mille: u16, bytes: u64) -> Option<TabletGrant> {
    let mut samples = store.samples.lock().locations();
    samples.sort_unstable();
    let limit = samples.len() * usize::from(per_mille) / 1_000;
    // A thin range would get next to nothing of its table's quota.
    let access = store.access();
    let hottest = |(size, tablet): SizedTablet| {
        let part = hottest_part(size, tablet, &samples, limit, bytes);
        part.filter(|(_, part)| *part == tablet || access.quota(part.table).is_none())
    };
    let (count, range) = sized_tablets(store).into_iter().filter_map(hottest).max()?;
    (count > samples.len() / MIN_MOVE_DIVISOR).then_some(range)
}

fn sum(tablets: &[SizedTablet]) -> u64 {
    tablets.iter().map(|(size, _)| size).sum()
}

/// Takes an equal fraction of each large table, and of the small tables together. `tablets` are
/// sorted by table.
fn choose(tablets: &[SizedTablet], bytes: u64, may_split: bool) -> Vec<TabletGrant> {
    let all = sum(tablets);
    let mut offered = Vec::new();
    let is_large =
        |table: &&[SizedTablet]| may_split && bytes < all && sum(table) > all / LARGE_TABLE;
    let tables = tablets.chunk_by(|tablet, next| tablet.1.table == next.1.table);
    let (large, small): (Vec<_>, Vec<_>) = tables.partition(is_large);
    let part = |group: &[SizedTablet]| {
        if bytes < all {
            (u128::from(bytes) * u128::from(sum(group)) / u128::from(all)) as u64
        } else {
            bytes
        }
    };
    for mut group in large.into_iter().map(<[_]>::to_vec).chain([small.concat()]) {
        let part = part(&group);
        let least = bytes / (2 * LARGE_TABLE);
        let least = if may_split { least.max(part / MIN_SPLIT_DIVISOR) } else { u64::MAX };
        group.sort_unstable();
        add_ranges(&group, part, least, &mut offered);
    }
    offered.truncate(MAX_MOVED_RANGES);
    offered
}

/// Adds whole tablets, the largest first, and then the end of one more if that is above `least`.
/// `tablets` are sorted by size.
fn add_ranges(tablets: &[SizedTablet], bytes: u64, least: u64, offered: &mut Vec<TabletGrant>) {
    let mut left = bytes;
    let mut too_large = None;
    for &(size, range) in tablets.iter().rev() {
        if size > left.saturating_add(bytes / (2 * MIN_SPLIT_DIVISOR)) {
            too_large = Some((size, range));
        } else if (size > 0 && left > 0) || bytes == u64::MAX {
            left = left.saturating_sub(size);
            offered.push(range);
        }
    }
    if let Some((size, range)) = too_large
        && left > least
    {
        let hashes = (width(&range) - 1) * u128::from(left.min(size)) / u128::from(size);
        let first = KeyHash(range.last.0 - hashes as u64);
        offered.push(TabletGrant { first, ..range });
    }
}

/// The part of a tablet that has most of the sorted `samples`, up to `limit` and within `bytes`, and
/// how many it has. A key is never divided.
fn hottest_part(
    size: u64,
    tablet: TabletGrant,
    samples: &[(TableId, KeyHash)],
    limit: usize,
    bytes: u64,
) -> Option<(usize, TabletGrant)> {
    let start = samples.partition_point(|sample| *sample < (tablet.table, tablet.first));
    let end = samples.partition_point(|sample| *sample <= (tablet.table, tablet.last));
    let keys = Vec::from_iter(samples[start..end].chunk_by(PartialEq::eq));
    let fits = |first: KeyHash, last: KeyHash| {
        u128::from(last.0 - first.0) * u128::from(size) / width(&tablet) <= u128::from(bytes)
    };
    let mut from = 0;
    let mut count = 0;
    let mut best = None;
    for (to, key) in keys.iter().enumerate() {
        count += key.len();
        while from <= to && (count > limit || !fits(keys[from][0].1, key[0].1)) {
            count -= keys[from].len();
            from += 1;
        }
        if count > best.map_or(0, |(count, _, _)| count) {
            best = Some((count, from, to));
        }
    }
    let (count, from, to) = best?;
    // Extending the range to an end of the tablet saves a split.
    let mut first = keys[from][0].1;
    let mut last = keys[to][0].1;
    if from == 0 && fits(tablet.first, last) {
        first = tablet.first;
    }
    if to + 1 == keys.len() && fits(first, tablet.last) {
        last = tablet.last;
    }
    Some((count, TabletGrant { first, last, ..tablet }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(table: u32, first: u64, last: u64) -> TabletGrant {
        let table = TableId(table);
        let first = KeyHash(first);
        let last = KeyHash(last);
        TabletGrant { table, first, last }
    }

    #[test]
    fn large_tables_are_split_alike_and_small_ones_go_whole() {
        let mut tablets = vec![(4_000, range(1, 0, 1_000)), (2_000, range(2, 0, 1_000))];
        tablets.extend((3..13).map(|table| (100, range(table, 0, 1_000))));
        let offered = choose(&tablets, 1_400, true);
        let [first, second, small @ ..] = &offered[..] else { panic!("{offered:?}") };
        assert_eq!([*first, *second], [range(1, 800, 1_000), range(2, 800, 1_000)]);
        assert_eq!(small, [range(12, 0, 1_000), range(11, 0, 1_000)]);
        assert_eq!(choose(&tablets, 2_050, false)[0], range(2, 0, 1_000));
        assert_eq!(choose(&tablets, u64::MAX, true).len(), 12);
    }

    #[test]
    fn the_hottest_part_is_within_its_bytes_and_leaves_a_key_that_is_too_hot() {
        let keys = [(100, 10), (500, 60), (510, 8), (520, 8), (990, 5)];
        let samples = keys.map(|(hash, count)| vec![(TableId(1), KeyHash(hash)); count]).concat();
        let part = |limit, bytes| hottest_part(1_000, range(1, 0, 999), &samples, limit, bytes);
        assert_eq!(part(50, 20), Some((16, range(1, 510, 520))));
        assert_eq!(part(50, 600), Some((21, range(1, 510, 999))));
        assert_eq!(part(100, 1_000), Some((91, range(1, 0, 999))));
        assert_eq!(part(4, 1_000), None);
    }
}
