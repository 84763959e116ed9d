//! Access control for the peer of a data connection.

use std::sync::Arc;

use ramkeep_wire::TableId;
use ramkeep_wire::access::{Access, Permissions, Rights};
use ramkeep_wire::data::Op;

use crate::store::engine::Store;

/// The peer of a connection; `None` has all rights.
#[derive(Debug)]
pub(super) struct DataPeer(Option<LimitedUser>);

#[derive(Debug)]
struct LimitedUser {
    user: String,
    /// The access rules from which `permissions` was derived.
    known: Option<Arc<Access>>,
    permissions: Permissions,
}

impl DataPeer {
    /// The client whose certificate names `user`. Without a name the peer has all rights.
    pub(super) fn new(user: Option<&str>) -> Self {
        Self(user.map(|user| LimitedUser {
            user: user.to_owned(),
            known: None,
            permissions: Permissions::default(),
        }))
    }

    /// The user name, if the peer has limited rights.
    pub(super) fn user(&self) -> Option<&str> {
        self.0.as_ref().map(|limited| limited.user.as_str())
    }

    /// Updates the permissions from the store's current access rules.
    #[inline]
    pub(super) fn refresh(&mut self, store: &Store) {
        if let Some(limited) = &mut self.0 {
            limited.refresh(&store.access());
        }
    }

    /// Whether the peer may run `op` on `table`.
    #[inline]
    pub(super) fn may(&self, op: Op, table: TableId) -> bool {
        match &self.0 {
            None => true,
            // A restore raises the versions of new keys in all tables of this master.
            Some(_) if op == Op::Restore => false,
            Some(limited) => limited.permissions.on(Some(table)).has(Rights::of(op)),
        }
    }
}

impl LimitedUser {
    fn refresh(&mut self, access: &Arc<Access>) {
        if !self.known.as_ref().is_some_and(|known| Arc::ptr_eq(known, access)) {
            self.permissions = access.permissions(&self.user);
            self.known = Some(Arc::clone(access));
        }
    }
}
