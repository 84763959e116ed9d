//! Lists or counts the keys of a database, for commands such as `KEYS`, `SCAN` and `DBSIZE`.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ramkeep_client::Page;
use ramkeep_client::internal::{ScanStep, page_bytes};

use super::attempt::read_limit_error;
use super::objects::stored;
use super::{CommandFault, FrontHost, HostTable, JobAttempt};
use crate::data::{KeyListing, ListedKeys};
use crate::limits::MAX_READ;

/// Maximum number of keys that one master lists at once.
pub(super) const MAX_LISTED: u32 = 2_048;
/// A page of `SCAN` ends after this many examined keys, even if few have matched. A higher `COUNT` raises the
/// limit.
const PAGE_SEARCH: u64 = 1_000;
/// Factor by which each step of a listing requests more keys than the previous one.
const STEP_GROWTH: u64 = 8;
/// Minimum backoff before the masters are asked again, if their counts do not include a committed transaction
/// yet.
const COUNT_BACKOFF: Duration = Duration::from_millis(1);

impl<H: FrontHost> JobAttempt<'_, H> {
    /// Lists the matching keys, excluding those that this attempt changes.
    pub(super) async fn list(
        &mut self,
        table: &HostTable<H>,
        listing: &KeyListing,
    ) -> Result<ListedKeys, CommandFault> {
        if listing.counts
            && let Some(count) = self.count(table, listing.db).await?
        {
            return Ok(ListedKeys { count, ..ListedKeys::default() });
        }
        let hasher = self.front.host.key_hasher();
        let cursor_of = |key: &[u8]| {
            hasher.hash(table.id, key).spot().0 >> (u64::BITS - KeyListing::CURSOR_BITS)
        };
        let enough = listing.enough;
        let searched = enough.max(PAGE_SEARCH);
        let mut found = ListedKeys { cursor: listing.cursor, ..ListedKeys::default() };
        let mut requested = enough;
        let mut seen = 0;
        loop {
            requested = requested.min(MAX_LISTED.into());
            let (mut objects, mut next) =
                self.list_step(table, found.cursor, requested as u32).await?;
            seen += objects.len() as u64;
            let has_searched = listing.is_page && (objects.is_empty() || seen >= searched);
            objects.sort_by_cached_key(|(key, _)| cursor_of(key));
            for (key, object) in objects {
                let cursor = cursor_of(&key);
                // The cursor has only the first bits of a key's hash. A page cannot end between two keys with
                // the same cursor, because the next page could not resume there.
                if found.count >= enough && cursor != found.cursor {
                    next = Some(cursor);
                    break;
                }
                found.cursor = cursor;
                let listed = self.keyspace.list(listing, &key, &stored(object, 0), &mut found);
                self.keyspace.meter.check()?;
                listed?;
            }
            found.cursor = next.unwrap_or(0);
            if found.bytes > MAX_READ {
                return Err(read_limit_error());
            } else if next.is_none() || found.count >= enough || has_searched {
                return Ok(found);
            }
            self.check_cancelled()?;
            self.check_deadline()?;
            requested = (requested * STEP_GROWTH).min(searched);
        }
    }

    /// One step of a listing. Each master's page is charged as it arrives, because it stays in memory until
    /// the other masters have answered.
    async fn list_step(
        &self,
        table: &HostTable<H>,
        cursor: u64,
        keys: u32,
    ) -> Result<ScanStep, CommandFault> {
        let charge = RefCell::new(self.front.memory.charge());
        let charged = Cell::new(Ok(()));
        let admits = |page: &Page| {
            let bytes = charge.borrow().bytes() + page_bytes(page);
            charged.set(charge.borrow_mut().resize(bytes));
            charged.get().is_ok()
        };
        let step = self.with_timeout(table.list_step(cursor, keys, admits)).await;
        charged.get()?;
        step
    }

    /// Sums the masters' key counts. Returns `None` while a move or recovery makes them inexact.
    async fn count(&mut self, table: &HostTable<H>, db: u8) -> Result<Option<u64>, CommandFault> {
        let changed = Vec::from_iter(self.keyspace.changed_keys(db).cloned());
        changed.iter().for_each(|db_key| self.keyspace.want(db_key.clone()));
        Box::pin(self.fetch()).await?;
        let replaced = changed.iter().filter_map(|db_key| self.keyspace.fetched(db_key)).count();
        let began = self.front.host.now();
        let first = self.with_timeout(table.usage(|_| None)).await?;
        let mut latest = first.clone();
        while latest.is_exact() && !latest.has_commits_before(&first) {
            self.check_deadline()?;
            let waited = self.front.host.now().since(began);
            if waited > self.front.deadline {
                return Err(CommandFault::Late(self.front.deadline));
            }
            self.front.host.sleep(COUNT_BACKOFF.max(waited / 4)).await;
            latest = self.with_timeout(table.usage(|_| None)).await?;
        }
        Ok(latest.is_exact().then(|| latest.counts().keys.saturating_sub(replaced as u64)))
    }
}
