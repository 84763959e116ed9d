//! Watchers of a prefix. Each writes a new key, removes it or lets it expire, and waits for the item of each
//! change. It also gets the items of the others, and reads their keys.
//!
//! A key is written only once. So after `Removed` it must be absent, and after `Written` it must be present
//! unless its removal has begun.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{Stream, StreamExt};
use ramkeep_client::internal::{WaitingHost, follow_prefix};
use ramkeep_client::{Change, Error, NewObject, NewValue, Operation, Outcome, Reject};
use ramkeep_resp::core::FrontHost;

use super::WaitingClient;
use super::keys::SimWaitingTable;

/// How long a client begins changes.
const WATCH_TIME: Duration = Duration::from_millis(700);
/// An item is missed if neither it nor a reset nor an error has come in this time.
const ITEM_TIMEOUT: Duration = Duration::from_secs(30);
const SHORT_TTL: Duration = Duration::from_millis(50);

struct PrefixWatcher<'w> {
    client: &'w WaitingClient,
    table: SimWaitingTable<'w>,
    prefix: &'w str,
    changes: Pin<&'w mut dyn Stream<Item = Result<Change, Error>>>,
}

impl WaitingClient {
    pub(super) async fn use_prefix(&self) -> Option<()> {
        let table = self.table().await?;
        let prefix = ["item/", "item/a", "item/b"][self.below(3) as usize];
        let mut changes = pin!(follow_prefix(table, prefix.into()));
        if changes.next().await?.ok()? != Change::Reset {
            self.history().violations.push("a watch of a prefix begins without a reset".to_owned());
        }
        let mut watcher = PrefixWatcher { client: self, table, prefix, changes };
        let until = table.now() + WATCH_TIME;
        while table.now() < until {
            watcher.write_and_remove().await?;
            self.sleep_up_to(60_000).await;
        }
        Some(())
    }
}

impl PrefixWatcher<'_> {
    async fn write_and_remove(&mut self) -> Option<()> {
        let name = format!("{}{}", self.prefix, self.client.tick());
        let key = name.as_bytes();
        let table = self.table.table();
        let reject = Reject::never();
        let ttl = (self.client.below(4) == 0).then_some(SHORT_TTL);
        if ttl.is_none() {
            self.client.history().waits.lasting_keys.insert(key.to_vec());
        }
        let object = NewObject { value: NewValue::Bytes(b"item"), ttl };
        self.table.plain(Operation::Put { table, key, object, reject }).await?;
        let first = self.wait_for_item(&name).await?;
        let is_removal_owed = if ttl.is_some() {
            matches!(first, Change::Written(_))
        } else {
            self.client.history().waits.lasting_keys.remove(key);
            let removal = self.table.plain(Operation::Remove { table, key, reject }).await?;
            matches!(removal, Outcome::Removed(Some(_)))
        };
        if is_removal_owed {
            self.wait_for_item(&name).await?;
        }
        Some(())
    }

    /// The next reset, or item for `key`. `None` after an error.
    async fn wait_for_item(&mut self, key: &str) -> Option<Change> {
        let host = &self.client.front.host;
        let deadline = host.now() + ITEM_TIMEOUT;
        loop {
            let timeout = pin!(host.sleep(deadline.since(host.now())));
            let Either::Left((change, _)) = select(self.changes.next(), timeout).await else {
                let missed = format!("a watch of a prefix has missed a change of {key}");
                self.client.history().violations.push(missed);
                return None;
            };
            host.log(format_args!("the watch of {} gives {change:?}", self.prefix));
            let change = change?.ok()?;
            let (Change::Written(changed) | Change::Removed(changed)) = &change else {
                self.client.history().counts.waits.resets += 1;
                return Some(change);
            };
            self.check_item(changed, matches!(change, Change::Written(_))).await;
            if changed == key {
                return Some(change);
            }
        }
    }

    /// Checks that a read sees the change of an item, or a later one.
    async fn check_item(&self, key: &[u8], is_written: bool) {
        let found = self.table.read(key).await;
        let mut history = self.client.history();
        history.counts.waits.items += 1;
        let name = String::from_utf8_lossy(key);
        if !name.starts_with(self.prefix) {
            history.violations.push(format!("a watch of {} shows {name}", self.prefix));
        }
        let is_lasting = history.waits.lasting_keys.contains(key);
        let is_wrong = match is_written {
            true => is_lasting && matches!(found, Some(None)),
            false => is_lasting || matches!(found, Some(Some(_))),
        };
        if is_wrong {
            history.waits.stale.push(format!("after an item for {name}, a read finds {found:?}"));
        }
    }
}
