//! What may be done by who is at the other end of a connection.

use std::sync::Arc;

use ramkeep_wire::TableId;
use ramkeep_wire::access::{Access, Permissions, Rights};
use ramkeep_wire::data::Op;

use super::Store;

/// Who asks.
#[derive(Debug, Default)]
pub(super) struct DataPeer(Option<Limited>);

/// A client that may do what it was given rights for.
#[derive(Debug)]
struct Limited {
    user: String,
    /// As of which rights its permissions are.
    known: Option<Arc<Access>>,
    permissions: Permissions,
}

impl DataPeer {
    /// The client with this name in its certificate; one without may do everything.
    pub(super) fn new(user: Option<&str>) -> Self {
        Self(user.map(|user| Limited {
            user: user.to_owned(),
            known: None,
            permissions: Permissions::default(),
        }))
    }

    /// The name in its certificate, if it is limited by that.
    pub(super) fn user(&self) -> Option<&str> {
        self.0.as_ref().map(|limited| limited.user.as_str())
    }

    /// From now on what the store says now counts.
    #[inline]
    pub(super) fn look(&mut self, store: &Store) {
        if let Some(limited) = &mut self.0 {
            limited.look(&store.access());
        }
    }

    /// Whether it may do that with a table.
    #[inline]
    pub(super) fn may(&self, op: Op, table: TableId) -> bool {
        match &self.0 {
            None => true,
            Some(limited) => limited.permissions.on(Some(table)).has(Rights::of(op)),
        }
    }
}

impl Limited {
    fn look(&mut self, access: &Arc<Access>) {
        if !self
            .known
            .as_ref()
            .is_some_and(|known| Arc::ptr_eq(known, access))
        {
            self.permissions = access.permissions(&self.user);
            self.known = Some(Arc::clone(access));
        }
    }
}
