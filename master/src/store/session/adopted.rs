//! Reads objects that are only in adopted segments. They are durable, so a read neither copies nor
//! waits for backups.

use ramkeep_wire::KeyHash;
use ramkeep_wire::data::Item;
use ramkeep_wire::envelope::Header;

use super::batch::OperationBatch;
use super::replies::object_response;
use crate::log::{Durable, Visibility};
use crate::state::RefusedOp;
use crate::store::engine::uncopied;

impl OperationBatch<'_> {
    /// Answers a read from the adopted segments. Returns false if the master's own index decides
    /// instead: it has the key, or the adopted segments do not.
    #[cold]
    pub(super) fn read_adopted(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) -> bool {
        let owned = self.tablets.owned_at(item.table, item.key, hash);
        if owned.is_none_or(|owned| self.store.read(&self.guard, owned).object.is_some()) {
            return false;
        }
        self.lock();
        let writer = self.writer.as_mut().expect("just locked");
        // Locking has reloaded the tablets.
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return false;
        };
        let adopted = match uncopied(writer, &self.guard, owned) {
            Ok(Some(adopted)) => adopted,
            Ok(None) => return false,
            Err(RefusedOp(status)) => {
                self.output.refuse(reply, item.id, status);
                return true;
            }
        };
        let object = adopted.object();
        let Some(attributes) = self.wall.attributes(&object) else {
            self.read_overdue(reply, item.id, owned);
            return true;
        };
        let found = object_response(item.id, &object, attributes);
        self.output.put(Visibility::Now(Durable::for_adopted()), false, reply, &found);
        true
    }
}
