//! Maps each Redis database to its table, caches the open tables, and checks the users' rights on them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use foldhash::HashMap;
use ramkeep_client::{Error, TableId};
use ramkeep_wire::ServerId;
use ramkeep_wire::access::{Access, Holder, Permissions, Rights};
use ramkeep_wire::eviction::EvictionPolicy;

use super::listing::MAX_LISTED;
use super::notifications::Notifications;
use super::{CommandFault, FrontHost, HostTable};
use crate::data::{CHANNELS, PartPlacement, REGISTRY, client_key};

/// Backoff before the front asks the coordinators again whether a cached table was replaced.
const RECHECK_DELAY: Duration = Duration::from_millis(500);

/// The identity whose rights a connection has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum User {
    /// The front's own identity.
    Trusted,
    /// An operator with this name.
    Operator(Rc<str>),
    /// A client with the rights that the cluster grants to this name.
    Client(Rc<str>),
}

impl User {
    /// Whether it may change settings, and see the connections of others.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        !matches!(self, Self::Client(_))
    }
}

/// The tables that a front has opened, and the rights of its users on them.
#[derive(Debug)]
pub struct Databases<H: FrontHost> {
    pub(super) host: Rc<H>,
    notifications: Rc<Notifications>,
    tables: RefCell<[Option<Rc<HostTable<H>>>; CHANNELS as usize + 1]>,
    /// Set whenever the cached tables may be out of date.
    pub was_invalidated: Cell<bool>,
    access: RefCell<Option<Access>>,
    /// The cached permissions of each user. `None` means that the user is blocked.
    permissions: RefCell<HashMap<Rc<str>, Option<Permissions>>>,
}

/// The table of a database, of the registry, or of the channels.
#[must_use]
pub fn table_name(db: u8) -> String {
    match db {
        REGISTRY => "resp-collections".to_owned(),
        CHANNELS => "resp-channels".to_owned(),
        db => format!("db{db}"),
    }
}

impl<H: FrontHost> Databases<H> {
    pub(super) fn new(host: Rc<H>, notifications: Rc<Notifications>) -> Self {
        Self {
            host,
            notifications,
            tables: RefCell::default(),
            was_invalidated: Cell::default(),
            access: RefCell::default(),
            permissions: RefCell::default(),
        }
    }

    /// Takes over the cluster's latest rights and blocked names.
    pub fn follow(self: &Rc<Self>, access: Access) {
        if self.access.borrow().as_ref() == Some(&access) {
            return;
        }
        self.access.replace(Some(access));
        self.permissions.borrow_mut().clear();
        // A table may have been replaced by a new one of the same name, and the grants then name the new
        // table's id. The front would refuse commands by the old id, and never reach the master that could
        // report the drop. So look up each cached table again.
        self.was_invalidated.set(true);
        for db in 0..=CHANNELS {
            if let Some(table) = self.known(db) {
                self.host.spawn(self.clone().recheck(db, table.id));
            }
        }
    }

    /// Invalidates the cached tables if `cached` is no longer the table of `db`. The tables stay in use until
    /// the coordinators answer, because commands must go on without coordinators.
    async fn recheck(self: Rc<Self>, db: u8, cached: TableId) {
        loop {
            match self.host.open_table(&table_name(db), false).await {
                Ok((current, _)) if current == cached => return,
                Err(Error::Timeout { .. } | Error::Unavailable { .. }) => {
                    self.host.sleep(RECHECK_DELAY).await;
                }
                _ => return self.invalidate(),
            }
        }
    }

    /// Invalidates the cached tables, because one was dropped.
    pub(crate) fn invalidate(&self) {
        self.tables.take();
        self.was_invalidated.set(true);
    }

    /// Runs `work`. If a table was dropped, reopens the tables and retries once, because a new table may have
    /// the same name.
    pub(crate) async fn with_fresh_tables<T, F: Future<Output = Result<T, CommandFault>>>(
        &self,
        work: impl Fn() -> F,
    ) -> Result<T, CommandFault> {
        match work().await {
            Err(CommandFault::Cluster(Error::TableNotFound)) => self.invalidate(),
            done => return done,
        }
        work().await
    }

    /// The table of a database, if this front has used it.
    pub(crate) fn known(&self, db: u8) -> Option<Rc<HostTable<H>>> {
        self.tables.borrow()[usize::from(db)].clone()
    }

    fn keep(&self, db: u8, table: HostTable<H>) -> Rc<HostTable<H>> {
        self.tables.borrow_mut()[usize::from(db)].insert(Rc::new(table)).clone()
    }

    /// Caches a table that this front has created.
    async fn keep_new(&self, db: u8, table: HostTable<H>) -> Rc<HostTable<H>> {
        self.notifications.follow_new_table(db, &table).await;
        self.keep(db, table)
    }

    /// The table of a database, if there is one.
    pub(crate) async fn existing(&self, db: u8) -> Result<Option<Rc<HostTable<H>>>, Error> {
        if let Some(table) = self.known(db) {
            return Ok(Some(table));
        }
        match HostTable::open(&self.host, &table_name(db), false).await {
            Err(Error::TableNotFound) => Ok(None),
            table => Ok(Some(self.keep(db, table?))),
        }
    }

    /// Opens or creates the table of a database, after checking that `user` has these rights.
    pub(crate) async fn open(
        &self,
        user: &User,
        db: u8,
        wanted: Rights,
    ) -> Result<Rc<HostTable<H>>, CommandFault> {
        let table = match self.known(db) {
            None => Box::pin(self.existing(db)).await?,
            known => known,
        };
        self.check(user, db, table.as_ref().map(|table| table.id), wanted)?;
        match table {
            Some(table) => Ok(table),
            None => {
                let created = Box::pin(HostTable::open(&self.host, &table_name(db), true)).await?;
                Ok(Box::pin(self.keep_new(db, created)).await)
            }
        }
    }

    /// Opens a database that is about to get an eviction policy. A new table is not kept together with the
    /// other databases, because their one master would evict keys while the other masters are still empty.
    #[cfg(feature = "shell")]
    pub(crate) async fn open_cache(
        &self,
        user: &User,
        db: u8,
    ) -> Result<Rc<HostTable<H>>, CommandFault> {
        if self.existing(db).await?.is_none() {
            self.check(user, db, None, Rights::WRITE)?;
            let created = HostTable::open_unplaced(&self.host, &table_name(db), true).await?;
            self.keep_new(db, created).await;
        }
        self.open(user, db, Rights::WRITE).await
    }

    /// Removes the keys of databases, page by page. This serves a `FLUSHDB` or `FLUSHALL`
    /// that is too large for a transaction.
    pub(super) async fn flush(
        &self,
        user: &User,
        databases: impl Iterator<Item = u8>,
    ) -> Result<(), CommandFault> {
        let mut tables = Vec::new();
        for db in databases {
            if self.existing(db).await?.is_some() {
                tables.push(self.open(user, db, Rights::READ.with(Rights::WRITE)).await?);
            }
        }
        for table in tables {
            let mut next = Some(0);
            while let Some(cursor) = next {
                let objects;
                (objects, next) = table.list_step(cursor, MAX_LISTED, |_| true).await?;
                let keys = Vec::from_iter(
                    objects.iter().map(|(key, _)| key).filter(|key| client_key(key).is_some()),
                );
                table.multi_remove(&keys).await?;
            }
        }
        Ok(())
    }

    /// Whether a user has the right to write a database, as far as this front knows its table.
    pub(super) fn may_write(&self, user: &User, db: u8) -> bool {
        let table = self.known(db).map(|table| table.id);
        self.check(user, db, table, Rights::WRITE).is_ok()
    }

    /// Whether a user has the right to read a database, as far as this front knows its table.
    pub fn may_read(&self, user: &User, db: u8) -> bool {
        let table = self.known(db).map(|table| table.id);
        self.check(user, db, table, Rights::READ).is_ok()
    }

    /// Caches an eviction policy that this front has set, until the coordinators report it.
    pub fn record_eviction(&self, table: TableId, policy: EvictionPolicy) {
        if let Some(access) = &mut *self.access.borrow_mut() {
            let _ = access.set_eviction(table, policy);
        }
    }

    /// The quota and the eviction policy of a table, as far as this front knows them.
    pub fn limits_of(&self, table: TableId) -> (Option<u64>, EvictionPolicy) {
        let access = self.access.borrow();
        access.as_ref().map(|known| (known.quota(table), known.eviction(table))).unwrap_or_default()
    }

    /// Whether a database has an eviction policy, as far as this front knows.
    pub(super) fn evicts(&self, db: u8) -> bool {
        self.known(db).is_some_and(|table| !self.limits_of(table.id).1.is_none())
    }

    /// Whether an operator has blocked this user.
    pub fn blocks(&self, user: &User) -> bool {
        self.check(user, 0, None, Rights::NONE).is_err()
    }

    /// Whether an operator has blocked this name. Until the front has got the cluster's rights, every name
    /// counts as blocked.
    pub fn is_blocked(&self, name: &str) -> bool {
        let holder = Holder::User(name.to_owned());
        self.access.borrow().as_ref().is_none_or(|access| access.blocked().contains(&holder))
    }

    pub(crate) fn check(
        &self,
        user: &User,
        db: u8,
        table: Option<TableId>,
        wanted: Rights,
    ) -> Result<(), CommandFault> {
        let (name, is_operator) = match user {
            User::Trusted => return Ok(()),
            User::Operator(name) => (name, true),
            User::Client(name) => (name, false),
        };
        let mut all = self.permissions.borrow_mut();
        let own = all.entry(name.clone()).or_insert_with(|| {
            let access = self.access.borrow();
            access
                .as_ref()
                .filter(|_| !self.is_blocked(name))
                .map(|access| access.permissions(name))
        });
        match own {
            Some(own) if is_operator || own.on(table).has(wanted) => Ok(()),
            Some(_) => Err(CommandFault::Refused(format!(
                "NOPERM User {name} has no permissions to {wanted} table {}; see `ramkeep user {name}`",
                table_name(db)
            ))),
            None => Err(CommandFault::Refused(format!("NOPERM User {name} is blocked"))),
        }
    }
}

impl<H: FrontHost> PartPlacement for Databases<H> {
    fn home_of(&self, db: u8, key: &[u8]) -> Option<ServerId> {
        // The parts of a table with a quota have no home. Near the quota, each master evicts to make room for
        // its own writes, so the data should be spread evenly.
        let table = self
            .known(db)
            .filter(|table| !table.is_on_one_master() && self.limits_of(table.id).0.is_none())?;
        self.host.master_of(&table.handle, key)
    }

    fn master_of(&self, db: u8, key: &[u8]) -> Option<ServerId> {
        self.host.master_of(&self.known(db)?.handle, key)
    }
}
