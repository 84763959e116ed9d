//! The watch: a read that a transaction can validate, and that can reserve its key.

use ramkeep_memory::Guard;
use ramkeep_wire::transaction::{Watch, WatchPurpose};

use crate::log::Visibility;
use crate::state::{MutationAnswer, Owned, WallClock, WatchedKey, Watcher};
use crate::store::engine::{Store, Writer, uncopied};
use crate::store::expiry;

/// Reads a key for a transaction.
pub(crate) fn watch<'g>(
    writer: &mut Writer,
    store: &'g Store,
    guard: &'g Guard,
    owned: Owned<'_>,
    watch: Watch,
    watcher: Watcher<'_>,
    wall: WallClock<'_>,
) -> Result<(WatchedKey<'g>, Visibility), MutationAnswer> {
    writer.transactions.admit_watch(owned, watch, watcher, wall)?;
    // The lookup below sees only the log. `expire_for_reader` copies an adopted object there, whether
    // or not it is overdue.
    if uncopied(writer, guard, owned)?.is_some() {
        expiry::expire_for_reader(writer, store, guard, owned, wall)?;
    }
    loop {
        let Some(found) = store.entries(guard).find(store.index(), owned) else {
            let token = writer.transactions.absences.token(writer.log(), owned.hash());
            return Ok((WatchedKey::Absent(token), store.durability().miss()));
        };
        match wall.attributes(&found.object) {
            Some(attributes) => {
                if watch.purpose != WatchPurpose::Peek {
                    store.uses.record(owned.table(), owned.hash());
                }
                let visibility = store.durability().entry(found.reference.slot(), found.end());
                return Ok((WatchedKey::Object(found, attributes), visibility));
            }
            None => expiry::expire_for_reader(writer, store, guard, owned, wall)?,
        }
    }
}
