//! The rights of clients on tables, the quotas and eviction policies of tables, and the blocked
//! certificate names.
//!
//! A grant is for one certificate name or for all clients. It covers one table or all tables,
//! future ones included. A client has the union of all grants that match. Operators and trusted
//! peers have all rights. A blocked name has none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::data::Op;
use crate::eviction::EvictionPolicy;
use crate::ids::TableId;
use crate::limits::{MAX_BLOCKED, MAX_GRANTS, MAX_GRANTS_PER_TABLE, MAX_QUOTAS};

/// A set of rights on a table.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rights(u8);

impl Rights {
    /// No rights.
    pub const NONE: Self = Self(0);
    /// Read objects.
    pub const READ: Self = Self(1);
    /// Write and remove objects. The answers reveal whether an object exists, and its version.
    pub const WRITE: Self = Self(2);
    /// Drop the table and change its grants. On all tables, this also allows creating tables.
    pub const ADMIN: Self = Self(4);
    /// All rights.
    pub const ALL: Self = Self(7);

    const NAMED: [(Self, &str); 3] =
        [(Self::READ, "read"), (Self::WRITE, "write"), (Self::ADMIN, "admin")];

    /// The rights that an operation needs. An increment returns the counter, so it needs `READ`.
    /// A restore also needs an operator. A prepare or a commit needs the rights of its changes, and a
    /// decide the lease of its prepare.
    #[must_use]
    #[inline]
    pub fn of(op: Op) -> Self {
        match op {
            Op::Read
            | Op::Scan
            | Op::Watch
            | Op::Range
            | Op::Count
            | Op::Usage
            | Op::Wait
            | Op::Follow
            | Op::Changes => Self::READ,
            Op::Prepare | Op::Commit | Op::Decide => Self::NONE,
            Op::Write | Op::Remove | Op::Expire | Op::WriteKeepingTtl => Self::WRITE,
            Op::Increment | Op::Touch => Self::READ.with(Self::WRITE),
            Op::Restore => Self::ALL,
        }
    }

    /// The union with `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self((self.0 | other.0) & Self::ALL.0)
    }

    /// These rights minus `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0 & Self::ALL.0)
    }

    /// Whether these rights include all of `wanted`.
    #[must_use]
    #[inline]
    pub const fn has(self, wanted: Self) -> bool {
        self.0 & wanted.0 == wanted.0
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Self::NAMED.iter().filter(|(right, _)| self.has(*right));
        let names: Vec<_> = named.map(|(_, name)| *name).collect();
        f.write_str(if names.is_empty() { "nothing" } else { "" })?;
        f.write_str(&names.join(","))
    }
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Rights {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.split(',').try_fold(Self::NONE, |all, word| {
            let known = Self::NAMED.iter().find(|(_, name)| *name == word);
            match known {
                Some((right, _)) => Ok(all.with(*right)),
                None if word == "all" => Ok(Self::ALL),
                None => Err(format!("`{word}` is not a right: use read, write, admin or all")),
            }
        })
    }
}

/// The clients and tables that a grant covers.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Scope {
    /// The name in a client's certificate; none: every client.
    pub user: Option<String>,
    /// The table; none: every table.
    pub table: Option<TableId>,
}

/// A grant or a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessChange {
    /// The clients and tables.
    pub scope: Scope,
    /// The rights to grant or revoke.
    pub rights: Rights,
    /// True grants, false revokes.
    pub granted: bool,
}

/// The holder of all certificates with one name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    /// Client and operator certificates.
    User(String),
    /// Server certificates.
    Server(String),
}

impl Holder {
    /// The name in the certificates.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::User(name) | Self::Server(name) => name,
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Server(name) => write!(f, "server {name}"),
        }
    }
}

/// All grants, quotas and blocked names of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    rights: BTreeMap<Scope, Rights>,
    blocked: BTreeSet<Holder>,
    /// The quotas of tables. Released messages fix these fields, so a table's eviction policy is
    /// stored here too: as a number under the table's shadow, which has no quota.
    quotas: BTreeMap<TableId, u64>,
}

impl Default for Access {
    /// In a new cluster every client has all rights.
    fn default() -> Self {
        Self::of_rights([(Scope::default(), Rights::ALL)].into())
    }
}

impl Access {
    fn of_rights(rights: BTreeMap<Scope, Rights>) -> Self {
        Self { rights, blocked: BTreeSet::new(), quotas: BTreeMap::new() }
    }

    /// The bytes of keys and values that a table may hold, if it has a quota.
    #[must_use]
    pub fn quota(&self, table: TableId) -> Option<u64> {
        self.quotas.get(&table).copied()
    }

    /// Sets or removes the quota of a table.
    ///
    /// # Errors
    /// The limit that is reached; nothing has changed then.
    pub fn set_quota(&mut self, table: TableId, bytes: Option<u64>) -> Result<(), String> {
        // Removed first, so that an existing quota can be changed even at the limit.
        self.quotas.remove(&table);
        if let Some(bytes) = bytes {
            if self.quotas.len() >= MAX_QUOTAS {
                return Err(format!("{MAX_QUOTAS} quotas and eviction policies"));
            }
            self.quotas.insert(table, bytes);
        }
        Ok(())
    }

    #[must_use]
    pub fn eviction(&self, table: TableId) -> EvictionPolicy {
        let code = self.quota(table.shadow());
        EvictionPolicy::EACH
            .into_iter()
            .find(|policy| code == Some(*policy as u64))
            .unwrap_or_default()
    }

    /// The tables that allow eviction.
    pub fn evicting_tables(&self) -> impl Iterator<Item = TableId> {
        self.quotas.range(TableId::END..).map(|(shadow, _)| shadow.base())
    }

    /// Sets the eviction policy of a table.
    ///
    /// # Errors
    /// The limit that is reached; nothing has changed then.
    pub fn set_eviction(&mut self, table: TableId, policy: EvictionPolicy) -> Result<(), String> {
        self.set_quota(table.shadow(), (!policy.is_none()).then_some(policy as u64))
    }

    /// Blocks or unblocks a name.
    ///
    /// # Errors
    /// The limit that is reached; nothing has changed then.
    pub fn block(&mut self, who: &Holder, blocked: bool) -> Result<(), String> {
        if !blocked {
            self.blocked.remove(who);
        } else if !self.blocked.contains(who) {
            if self.blocked.len() >= MAX_BLOCKED {
                return Err(format!("{MAX_BLOCKED} that are blocked"));
            }
            self.blocked.insert(who.clone());
        }
        Ok(())
    }

    /// The blocked names.
    #[must_use]
    pub fn blocked(&self) -> &BTreeSet<Holder> {
        &self.blocked
    }

    /// Grants or revokes rights in exactly one scope. Grants of wider scopes still apply.
    ///
    /// # Errors
    /// The limit that is reached; nothing has changed then.
    pub fn change(&mut self, change: &AccessChange) -> Result<(), String> {
        let AccessChange { scope, rights, granted } = change;
        let had = self.rights.get(scope).copied().unwrap_or_default();
        let has = if *granted { had.with(*rights) } else { had.without(*rights) };
        if has == Rights::NONE {
            self.rights.remove(scope);
            return Ok(());
        }
        if had == Rights::NONE {
            let here = |known: &&Scope| known.table.is_some() && known.table == scope.table;
            if self.rights.len() >= MAX_GRANTS {
                return Err(format!("{MAX_GRANTS} grants"));
            }
            if self.rights.keys().filter(here).count() >= MAX_GRANTS_PER_TABLE {
                return Err(format!("{MAX_GRANTS_PER_TABLE} grants on one table"));
            }
        }
        self.rights.insert(scope.clone(), has);
        Ok(())
    }

    /// Removes the grants and quotas of tables that are gone. Returns whether there were any.
    pub fn retain(&mut self, is_there: impl Fn(TableId) -> bool) -> bool {
        let before = self.rights.len() + self.quotas.len();
        self.rights.retain(|scope, _| scope.table.is_none_or(&is_there));
        self.quotas.retain(|table, _| is_there(table.base()));
        self.rights.len() + self.quotas.len() < before
    }

    /// All grants, ordered by user and table.
    pub fn iter(&self) -> impl Iterator<Item = (&Scope, Rights)> {
        self.rights.iter().map(|(scope, rights)| (scope, *rights))
    }

    /// The grants that apply to one client, and all quotas.
    #[must_use]
    pub fn of(&self, user: &str) -> Self {
        Self { quotas: self.quotas.clone(), ..self.grants_of(user) }
    }

    fn grants_of(&self, user: &str) -> Self {
        let counts = |scope: &Scope| scope.user.as_deref().is_none_or(|named| named == user);
        let all = self.rights.iter().filter(|(scope, _)| counts(scope));
        let all = all.map(|(scope, rights)| (scope.clone(), *rights));
        Self::of_rights(all.collect())
    }

    /// The effective rights of a client.
    #[must_use]
    pub fn permissions(&self, user: &str) -> Permissions {
        self.grants_of(user).sum()
    }

    /// The effective rights of a scope's clients on its tables.
    #[must_use]
    pub fn on(&self, scope: &Scope) -> Rights {
        // No certificate has an empty name.
        let user = scope.user.as_deref().unwrap_or_default();
        self.permissions(user).on(scope.table)
    }

    fn sum(&self) -> Permissions {
        let mut all = Permissions::default();
        for (scope, rights) in self.iter() {
            let known = match scope.table {
                Some(table) => all.tables.entry(table).or_default(),
                None => &mut all.everywhere,
            };
            *known = known.with(rights);
        }
        all
    }
}

/// The effective rights of one client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    everywhere: Rights,
    tables: BTreeMap<TableId, Rights>,
}

impl Permissions {
    /// The rights on a table. For `None`, the rights that hold on all tables.
    #[must_use]
    pub fn on(&self, table: Option<TableId>) -> Rights {
        let here = table.and_then(|table| self.tables.get(&table));
        self.everywhere.with(here.copied().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{MAX_ACCESS_BYTES, MAX_NAME};

    fn change(
        user: Option<&str>,
        table: Option<u32>,
        rights: Rights,
        granted: bool,
    ) -> AccessChange {
        let scope = Scope { user: user.map(str::to_owned), table: table.map(TableId) };
        AccessChange { scope, rights, granted }
    }

    #[test]
    fn what_a_client_may_do_is_the_sum_of_what_fits() {
        let mut access = Access::default();
        assert_eq!(access.permissions("bob").on(Some(TableId(1))), Rights::ALL);
        access.change(&change(None, None, Rights::ALL, false)).unwrap();
        assert_eq!(access.permissions("bob"), Permissions::default());
        for given in [
            change(None, Some(1), Rights::READ, true),
            change(Some("bob"), Some(1), Rights::WRITE, true),
            change(Some("eve"), None, Rights::ADMIN, true),
        ] {
            access.change(&given).unwrap();
        }
        let may = |user, table: u32| access.permissions(user).on(Some(TableId(table)));
        assert_eq!(may("bob", 1), Rights::READ.with(Rights::WRITE));
        assert_eq!((may("bob", 2), may("zoe", 1)), (Rights::NONE, Rights::READ));
        assert_eq!(access.permissions("eve").on(None), Rights::ADMIN);
        assert!(access.retain(|table| table != TableId(1)));
        assert_eq!(access.iter().count(), 1);
    }

    #[test]
    fn no_more_is_given_than_a_server_list_may_hold() {
        let mut access = Access::default();
        let given = |table: u32| change(None, Some(table), Rights::READ, true);
        let most = u32::try_from(MAX_GRANTS).unwrap() - 1;
        assert!((1..=most).all(|table| access.change(&given(table)).is_ok()));
        assert!(access.change(&given(most + 1)).is_err());
        assert_eq!(access.change(&given(most)), Ok(()));
        let taken = change(None, Some(1), Rights::ALL, false);
        assert_eq!(access.change(&taken), Ok(()));
        assert_eq!(access.change(&given(most + 1)), Ok(()));
    }

    #[test]
    fn no_more_are_blocked_than_a_server_list_may_hold() {
        let mut access = Access::default();
        let user = |number: usize| Holder::User(format!("{number:0MAX_NAME$}"));
        assert!((0..MAX_BLOCKED).all(|number| access.block(&user(number), true).is_ok()));
        assert!(access.block(&user(MAX_BLOCKED), true).is_err());
        assert_eq!(access.block(&user(1), true), Ok(()));
        assert_eq!(access.block(&user(0), false), Ok(()));
        assert_eq!(access.block(&user(MAX_BLOCKED), true), Ok(()));
        assert_eq!(access.blocked().len(), MAX_BLOCKED);
        for number in 1..u32::try_from(MAX_GRANTS).unwrap() {
            let user = format!("{number:0MAX_NAME$}");
            let given = change(Some(&user), Some(u32::MAX - number), Rights::ALL, true);
            access.change(&given).unwrap();
        }
        let mut limit = |number| access.set_quota(TableId(u32::MAX - number), Some(u64::MAX));
        let most = u32::try_from(MAX_QUOTAS).unwrap();
        assert!((0..most).all(|number| limit(number).is_ok()));
        assert!(limit(most).is_err());
        assert_eq!(limit(0), Ok(()));
        assert!(crate::postcards::encode(&access).len() <= MAX_ACCESS_BYTES);
    }

    #[test]
    fn the_grants_of_one_table_do_not_use_up_those_of_another() {
        let mut access = Access::default();
        let given = |user: usize| change(Some(&user.to_string()), Some(1), Rights::READ, true);
        let most = MAX_GRANTS_PER_TABLE;
        assert!((0..most).all(|user| access.change(&given(user)).is_ok()));
        assert!(access.change(&given(most)).is_err());
        let elsewhere = change(None, Some(2), Rights::READ, true);
        assert_eq!(access.change(&elsewhere), Ok(()));
    }

    #[test]
    fn rights_read_as_they_are_written() {
        for rights in [Rights::READ, Rights::READ.with(Rights::ADMIN), Rights::ALL] {
            assert_eq!(rights.to_string().parse(), Ok(rights));
        }
        assert_eq!("all".parse(), Ok(Rights::ALL));
        assert!("read,fly".parse::<Rights>().is_err());
    }
}
