//! The latest changes of the prefixes that clients watch (`docs/design/waiting.md`). Nothing here is logged.
//!
//! Each watched prefix has one *feed*, which all its watchers read with their own cursors. So a write costs
//! the same for one watcher and for a thousand, and never waits for any. Say that `a/1` is written, `b/1` is
//! written, and `a/1` is removed:
//!
//! ```text
//!  prefix   offset 0       6              12             18
//!  ""       | written a/1  | written b/1  | removed a/1  |
//!  "a/"     | written a/1  | removed a/1  |
//! ```
//!
//! A connection that asks for a feed *holds* it, and the feed ends when its last holder releases it. If the
//! holders' connections end instead, the feed is *abandoned*. Its watchers may be about to reconnect, so it
//! stays for a short time, but only while no other feed needs its memory.
//!
//! # Invariants
//! 1. A feed has every change of its keys that this master has made from `start` on, in their order. A
//!    cursor that points elsewhere is unknown, and its watcher starts again (rule `every-change-or-reset`).
//! 2. A feed ends before the master stops serving any part of its table, because the next owner's changes
//!    would be missing.
//! 3. The feeds take at most half of their memory, and their changes the other half.
//! 4. A feed counts fully in the share of each of its holders, so no connection opens all feeds that fit.

mod connection_share;

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ramkeep_wire::data::{ChangesRequest, FeedChange, FeedCursor};
use ramkeep_wire::limits::{FEED_PAGE, MAX_WAIT_TIME};
use ramkeep_wire::{Micros, ServerId, TableId};

pub(crate) use self::connection_share::ConnectionShare;
use crate::state::changes::{ChangeObserver, ChangeSource, KeyChange};

/// A feed ends when no watcher has asked for it for this long. A watcher asks for nothing while it reloads its data
/// after a reset, and would reload for ever if that took longer.
const FEED_TIMEOUT: Duration = Duration::from_mins(10);
/// The timeout of an abandoned feed, and of all feeds while they take over half of their limit. A watcher that
/// waits asks in [`MAX_WAIT_TIME`].
const SHORT_FEED_TIMEOUT: Duration = MAX_WAIT_TIME.saturating_mul(2);
/// The memory of a feed without its prefix and its changes.
const FEED_BYTES: usize = 2 * size_of::<(Box<[u8]>, Feed)>();
/// The memory of one holder in a feed's list, which grows by doubling.
const HOLDER_BYTES: usize = 2 * size_of::<Weak<ConnectionShare>>();

/// A feed's table and number.
pub(crate) type FeedId = (TableId, u64);

#[derive(Debug, Default)]
struct Feed {
    number: u64,
    /// The offset of the first change that is kept.
    start: u64,
    changes: Vec<u8>,
    /// The highest offset from which a watcher has asked for more.
    read_until: u64,
    /// Whether a wait is parked at its end.
    has_waits: bool,
    /// The time of the first tick after it was last asked for.
    idle_since: Option<Micros>,
    /// The shares of the connections that hold it. A share is dropped with its connection.
    holders: Vec<Weak<ConnectionShare>>,
}

/// The memory of a feed without its holders and its changes.
fn bytes_of_feed(prefix: &[u8]) -> usize {
    FEED_BYTES + prefix.len()
}

/// The bytes of the first changes that have at least `bytes` together, or of all.
fn whole_changes(changes: &[u8], bytes: usize) -> usize {
    if changes.len() <= bytes {
        return changes.len();
    }
    let mut len = 0;
    for change in FeedChange::all(changes) {
        if len >= bytes {
            break;
        }
        len += change.encoded_len();
    }
    len
}

/// The length to which the longest of `lengths` must be cut, so that all together have at most `total`. For 0, 10,
/// 500 and 900 within 410, that is 200.
fn fair_share(mut lengths: Vec<usize>, mut total: usize) -> usize {
    lengths.sort_unstable();
    for (shorter, &length) in lengths.iter().enumerate() {
        let share = total / (lengths.len() - shorter);
        if length > share {
            return share;
        }
        total -= length;
    }
    usize::MAX
}

impl Feed {
    fn position_of(&self, holder: &Arc<ConnectionShare>) -> Option<usize> {
        self.holders.iter().position(|known| known.as_ptr() == Arc::as_ptr(holder))
    }

    /// Forgets the holders whose connections have ended. Returns the bytes that it has freed.
    fn forget_closed_holders(&mut self) -> usize {
        let closed = self.holders.extract_if(.., |holder| holder.strong_count() == 0).count();
        self.holders.shrink_to(2 * self.holders.len());
        if closed > 0 && self.holders.is_empty() {
            // The watchers get the whole timeout to reconnect.
            self.idle_since = None;
        }
        closed * HOLDER_BYTES
    }

    /// Forgets the oldest changes until at most `kept` bytes are left. Returns the bytes that it has freed.
    fn shorten(&mut self, kept: usize, keeps_unread: bool) -> usize {
        let read = self.read_until.saturating_sub(self.start) as usize;
        let excess = self.changes.len().saturating_sub(kept);
        let freed =
            whole_changes(&self.changes, if keeps_unread { excess.min(read) } else { excess });
        if freed > 0 {
            self.changes = self.changes[freed..].to_vec();
            self.start += freed as u64;
        }
        freed
    }
}

/// The feeds of a master.
#[derive(Debug)]
pub(crate) struct Feeds {
    master: ServerId,
    tables: BTreeMap<TableId, BTreeMap<Box<[u8]>, Feed>>,
    last_number: u64,
    /// The memory of the feeds, their prefixes and their holders.
    feed_bytes: usize,
    /// The length of all changes. Their buffers grow by doubling, and so take up to twice that.
    change_bytes: usize,
    max_bytes: usize,
    /// The feeds that have grown or ended while waits were parked.
    woken: Vec<FeedId>,
    /// Whether a search for abandoned feeds has found none since the last tick. A search visits all feeds, so
    /// a client that is refused again and again must not cause one each time.
    has_searched_in_vain: bool,
}

impl ChangeObserver for Feeds {
    #[inline(always)]
    fn key_changed(&mut self, change: &KeyChange<'_>) {
        planted::hook!(FEED_MISSES_REMOVAL if change.new.is_none() => return);
        if let Some(owned) = change.served
            && !self.tables.is_empty()
            && change.source == ChangeSource::Operation
        {
            self.record(
                change.table,
                FeedChange { key: owned.key(), is_removed: change.new.is_none() },
            );
        }
    }
}

impl Feeds {
    pub(crate) fn new(master: ServerId, max_bytes: usize) -> Self {
        Self {
            master,
            tables: BTreeMap::new(),
            last_number: 0,
            feed_bytes: 0,
            change_bytes: 0,
            max_bytes,
            woken: Vec::new(),
            has_searched_in_vain: false,
        }
    }

    /// Finds or opens the feed of a prefix for a holder, and returns its end. `None` if there is no memory
    /// for it.
    pub(crate) fn follow(
        &mut self,
        table: TableId,
        prefix: &[u8],
        holder: &Arc<ConnectionShare>,
    ) -> Option<FeedCursor> {
        if !self.hold(table, prefix, holder) {
            self.end_abandoned();
            if !self.hold(table, prefix, holder) {
                return None;
            }
        }
        let master = self.master;
        let feed = self.find(table, prefix)?;
        feed.idle_since = None;
        Some(FeedCursor {
            master,
            feed: feed.number,
            offset: feed.start + feed.changes.len() as u64,
        })
    }

    /// Lets a connection hold a feed that is open, because its watcher may have reconnected.
    pub(crate) fn resume(&mut self, table: TableId, prefix: &[u8], holder: &Arc<ConnectionShare>) {
        if self.find(table, prefix).is_some() {
            self.hold(table, prefix, holder);
        }
    }

    /// Ends a connection's hold, and the feed with its last hold. Returns the feed if the connection held it.
    pub(crate) fn release(
        &mut self,
        table: TableId,
        prefix: &[u8],
        holder: &Arc<ConnectionShare>,
    ) -> Option<FeedId> {
        let feeds = self.tables.get_mut(&table)?;
        let feed = feeds.get_mut(prefix)?;
        let id = (table, feed.number);
        feed.holders.swap_remove(feed.position_of(holder)?);
        holder.subtract(bytes_of_feed(prefix));
        self.feed_bytes -= HOLDER_BYTES;
        if feed.holders.is_empty()
            && let Some(feed) = feeds.remove(prefix)
        {
            if feeds.is_empty() {
                self.tables.remove(&table);
            }
            self.free(table, prefix, &feed);
        }
        Some(id)
    }

    /// The next page after a cursor. `None` if the cursor is unknown. After an empty page, the feed's next
    /// change or its end shows in [`Self::pop_woken`].
    pub(crate) fn page(&mut self, table: TableId, request: &ChangesRequest) -> Option<&[u8]> {
        let cursor = request.cursor;
        let master = self.master;
        let feed = self.find(table, &request.prefix)?;
        planted::hook!(FEED_HIDES_GAP => let cursor = FeedCursor { offset: cursor.offset.max(feed.start), ..cursor });
        if (cursor.master, cursor.feed) != (master, feed.number) {
            return None;
        }
        let skipped = usize::try_from(cursor.offset.checked_sub(feed.start)?).ok()?;
        let unread = feed.changes.get(skipped..)?;
        feed.idle_since = None;
        feed.read_until = feed.read_until.max(cursor.offset);
        feed.has_waits |= unread.is_empty();
        Some(&unread[..whole_changes(unread, FEED_PAGE)])
    }

    /// A feed whose parked waits must end.
    #[inline(always)]
    pub(crate) fn pop_woken(&mut self) -> Option<FeedId> {
        self.woken.pop()
    }

    /// Ends the feeds of a table.
    pub(crate) fn end_table(&mut self, table: TableId) {
        planted::hook!(FEED_SURVIVES_MOVE => return);
        for (prefix, feed) in self.tables.remove(&table).unwrap_or_default() {
            self.free(table, &prefix, &feed);
        }
    }

    /// Ends the feeds that nobody asks for.
    pub(crate) fn end_idle(&mut self, now: Micros) {
        let is_crowded = self.feed_bytes > self.max_bytes / 4;
        self.has_searched_in_vain = false;
        self.end_where(|feed| {
            let is_short = is_crowded || feed.holders.is_empty();
            let timeout = if is_short { SHORT_FEED_TIMEOUT } else { FEED_TIMEOUT };
            now.since(*feed.idle_since.get_or_insert(now)) >= timeout
        });
    }

    /// Lets a connection hold the feed of a prefix, and opens the feed if necessary. Returns false if there is
    /// no memory for that.
    fn hold(&mut self, table: TableId, prefix: &[u8], holder: &Arc<ConnectionShare>) -> bool {
        let free = self.max_bytes / 2 - self.feed_bytes;
        let fits = match self.find(table, prefix) {
            Some(feed) if feed.position_of(holder).is_some() => return true,
            Some(_) => HOLDER_BYTES <= free,
            None => holder.admits(bytes_of_feed(prefix) + HOLDER_BYTES, free),
        };
        if fits {
            let feeds = self.tables.entry(table).or_default();
            let feed = feeds.entry(prefix.into()).or_insert_with(|| {
                self.feed_bytes += bytes_of_feed(prefix);
                self.last_number += 1;
                Feed { number: self.last_number, ..Feed::default() }
            });
            feed.holders.push(Arc::downgrade(holder));
            holder.add(bytes_of_feed(prefix));
            self.feed_bytes += HOLDER_BYTES;
        }
        fits
    }

    #[cold]
    fn end_abandoned(&mut self) {
        if !self.has_searched_in_vain {
            let before = self.feed_bytes;
            self.end_where(|feed| feed.holders.is_empty());
            self.has_searched_in_vain = self.feed_bytes == before;
        }
    }

    /// Forgets the holders whose connections have ended, and then ends each feed that `is_over`.
    fn end_where(&mut self, mut is_over: impl FnMut(&mut Feed) -> bool) {
        let mut ended = Vec::new();
        self.tables.retain(|table, feeds| {
            let over = feeds.extract_if(.., |_, feed| {
                self.feed_bytes -= feed.forget_closed_holders();
                is_over(feed)
            });
            ended.extend(over.map(|feed| (*table, feed)));
            !feeds.is_empty()
        });
        for (table, (prefix, feed)) in ended {
            self.free(table, &prefix, &feed);
        }
    }

    fn find(&mut self, table: TableId, prefix: &[u8]) -> Option<&mut Feed> {
        self.tables.get_mut(&table)?.get_mut(prefix)
    }

    /// Accounts for a feed that has ended.
    fn free(&mut self, table: TableId, prefix: &[u8], feed: &Feed) {
        for holder in feed.holders.iter().filter_map(Weak::upgrade) {
            holder.subtract(bytes_of_feed(prefix));
        }
        self.feed_bytes -= bytes_of_feed(prefix) + feed.holders.len() * HOLDER_BYTES;
        self.change_bytes -= feed.changes.len();
        self.woken.extend(feed.has_waits.then_some((table, feed.number)));
    }

    /// Appends a change to the feed of each prefix of its key.
    ///
    /// The prefixes of a key sort before it. If the last feed before `a/17` is that of `a/0`, then no longer
    /// prefix than their common `a/` has one. So the search goes on from there, and skips all others.
    #[inline(never)]
    fn record(&mut self, table: TableId, change: FeedChange<'_>) {
        let mut longest = Some(change.key);
        while let Some(wanted) = longest
            && let Some(feeds) = self.tables.get_mut(&table)
            && let Some((prefix, feed)) =
                feeds.range_mut::<[u8], _>((Unbounded, Included(wanted))).next_back()
        {
            let common =
                prefix.iter().zip(wanted).take_while(|(left, right)| left == right).count();
            if common < prefix.len() {
                longest = Some(&wanted[..common]);
                continue;
            }
            change.write(&mut feed.changes);
            self.woken.extend(std::mem::take(&mut feed.has_waits).then_some((table, feed.number)));
            self.change_bytes += change.encoded_len();
            if self.change_bytes > self.max_bytes / 4 {
                self.halve_changes();
            }
            longest = common.checked_sub(1).map(|shorter| &wanted[..shorter]);
        }
    }

    /// Shortens the longest feeds to one length. Changes that no watcher has read yet go last.
    #[cold]
    fn halve_changes(&mut self) {
        let goal = self.max_bytes / 8;
        let feeds = self.tables.values().flat_map(BTreeMap::values);
        let share = fair_share(feeds.map(|feed| feed.changes.len()).collect(), goal);
        for keeps_unread in [true, false] {
            if self.change_bytes <= goal {
                return;
            }
            for feed in self.tables.values_mut().flat_map(BTreeMap::values_mut) {
                self.change_bytes -= feed.shorten(share, keeps_unread);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    const TABLE: TableId = TableId(1);

    fn write(feeds: &mut Feeds, key: &[u8]) {
        feeds.record(TABLE, FeedChange { key, is_removed: false });
    }

    /// Reads the next page, and advances the cursor.
    fn read(feeds: &mut Feeds, prefix: &[u8], cursor: &mut FeedCursor) -> Option<Vec<Vec<u8>>> {
        let page =
            feeds.page(TABLE, &ChangesRequest { prefix: prefix.to_vec(), cursor: *cursor })?;
        cursor.offset += page.len() as u64;
        Some(FeedChange::all(page).map(|change| change.key.to_vec()).collect())
    }

    proptest! {
        #[test]
        fn a_feed_has_just_the_keys_with_its_prefix(
            prefixes in btree_set(vec(0..3_u8, 0..4), 1..12),
            keys in vec(vec(0..3_u8, 1..5), 0..30),
        ) {
            let mut feeds = Feeds::new(ServerId(1), 1 << 20);
            let holder = Arc::default();
            let cursors = Vec::from_iter(prefixes.iter().map(|it| feeds.follow(TABLE, it, &holder).unwrap()));
            keys.iter().for_each(|key| write(&mut feeds, key));
            for (prefix, mut cursor) in prefixes.iter().zip(cursors) {
                let wanted = keys.iter().filter(|key| key.starts_with(prefix)).cloned().collect();
                prop_assert_eq!(read(&mut feeds, prefix, &mut cursor), Some(wanted));
            }
        }
    }

    #[test]
    fn only_the_watcher_that_falls_behind_loses_its_place() {
        let mut feeds = Feeds::new(ServerId(1), 16 << 10);
        let holder = Arc::default();
        let [mut quick, mut slow, mut quiet] =
            [b"a", b"a", b"b"].map(|prefix| feeds.follow(TABLE, prefix, &holder).unwrap());
        write(&mut feeds, b"b1");
        for _ in 0..10_000 {
            write(&mut feeds, b"a1");
            assert_eq!(read(&mut feeds, b"a", &mut quick), Some(vec![b"a1".to_vec()]));
            let buffers = feeds.tables[&TABLE].values().map(|feed| feed.changes.capacity());
            assert!(buffers.sum::<usize>() <= feeds.max_bytes / 2);
        }
        assert_eq!(read(&mut feeds, b"a", &mut slow), None);
        assert_eq!(read(&mut feeds, b"b", &mut quiet), Some(vec![b"b1".to_vec()]));
    }

    #[test]
    fn idle_feeds_leave_their_share_to_a_busy_one() {
        let mut feeds = Feeds::new(ServerId(1), 64 << 10);
        let holder = Arc::default();
        assert!((0..100).all(|byte| feeds.follow(TABLE, &[0, byte], &holder).is_some()));
        let [mut quick, mut late] = [feeds.follow(TABLE, b"a", &holder).unwrap(); 2];
        for _ in 0..100 {
            for _ in 0..500 {
                write(&mut feeds, b"a1");
                assert!(read(&mut feeds, b"a", &mut quick).is_some());
            }
            assert_eq!(read(&mut feeds, b"a", &mut late).map(|keys| keys.len()), Some(500));
        }
    }

    #[test]
    fn feeds_are_bounded_and_end_when_nobody_asks_for_them() {
        let mut feeds = Feeds::new(ServerId(1), 16 << 10);
        let holder = Arc::default();
        let all =
            Vec::from_iter((0..=u8::MAX).map_while(|byte| feeds.follow(TABLE, &[byte], &holder)));
        assert!((6 << 10..8 << 10).contains(&(all.len() * (FEED_BYTES + 1))));
        write(&mut feeds, &[1]);
        let [mut asked, mut idle] = [all[0], all[1]];
        feeds.end_idle(Micros(0));
        assert_eq!(read(&mut feeds, &[0], &mut asked), Some(Vec::new()));
        feeds.end_idle(Micros(0) + SHORT_FEED_TIMEOUT);
        assert_eq!((feeds.feed_bytes, feeds.change_bytes), (FEED_BYTES + 1 + HOLDER_BYTES, 0));
        assert!(feeds.follow(TABLE, &[1], &holder).is_some());
        assert_eq!(read(&mut feeds, &[1], &mut idle), None, "a new feed knows no earlier cursor");

        let later = Micros(0) + SHORT_FEED_TIMEOUT;
        feeds.end_idle(later);
        feeds.end_idle(later + FEED_TIMEOUT / 2);
        assert_eq!(feeds.tables[&TABLE].len(), 2, "a watcher has time to reload");
        feeds.end_idle(later + FEED_TIMEOUT);
        assert_eq!(feeds.feed_bytes, 0);
    }

    planted::caught! {
        crate::mutants::FEED_HIDES_GAP => only_the_watcher_that_falls_behind_loses_its_place,
    }
}
