//! The client: tables, rights and the cluster's status.

use std::sync::Arc;
use std::time::Duration;

use ramkeep_rpc::Link;
use ramkeep_wire::access::{AccessChange, Rights};
use ramkeep_wire::coordinator::{Answer, ClusterStatus, MappedTable, Request};
use ramkeep_wire::limits::is_table_name;
use ramkeep_wire::{KeyHasher, TableId};

use super::builder::Builder;
use super::table::Table;
use crate::counters::Counters;
use crate::error::Error;
use crate::runtime::call::{ask, refresh_map};
use crate::runtime::shards::Shards;
use crate::session::ClientSession;
use crate::transaction::CommitKind;

/// A connection to a cluster. Cheap to clone, and usable from any task, thread and executor.
///
/// The client does its background work on the tokio runtime that connected it. If that runtime is
/// idle or dropped while calls wait elsewhere, the client moves the work to a thread of its own.
/// The move delays those calls once, by about a tenth of a second. A runtime that is busy keeps the
/// work, unless it has no turn for it in two seconds.
///
/// A client belongs to the process that connected it. In a forked child its calls fail with
/// [`Error::Forked`], and dropping it does nothing. It detects only forks that use the C library's `fork`.
#[derive(Clone)]
pub struct Client {
    pub(super) shards: Arc<Shards>,
    pub(super) deadline: Duration,
    pub(super) commits: CommitKind,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("connections_per_server", &self.shards.all.len())
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}

/// A table's name and id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableInfo {
    /// The table's name.
    pub name: String,
    /// The table's id, which is never reused.
    pub id: TableId,
    /// The number of its tablets.
    pub tablets: usize,
}

impl Client {
    /// Connects to the cluster of these coordinators: the short form of [`Client::builder`].
    /// `["a:7100", "b:7100"]` and `["a:7100,b:7100"]` mean the same.
    ///
    /// # Errors
    /// As [`Builder::connect`].
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future closes the connections opened so far.
    pub async fn connect<I>(coordinators: I) -> Result<Self, Error>
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        Self::builder().coordinators(coordinators).connect().await
    }

    /// Connects to the cluster that `RAMKEEP_COORDINATORS` and the other variables of
    /// [`Builder::from_env`] describe.
    ///
    /// # Errors
    /// As [`Builder::from_env`] and [`Builder::connect`].
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future closes the connections opened so far.
    pub async fn from_env() -> Result<Self, Error> {
        Builder::from_env()?.connect().await
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// A clone of this client whose operations have another deadline.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// A clone of this client whose transactions wait for no disk, or again do.
    ///
    /// A fast commit is as durable as a plain write. After a power failure of the whole cluster it is whole
    /// or absent, and only those of the last `--sync-every` can be absent. Above 4,096 keys or 4 MiB,
    /// a commit waits for the disks anyway.
    #[must_use]
    pub fn with_fast_commits(&self, are_fast: bool) -> Self {
        Self {
            commits: if are_fast { CommitKind::Fast } else { CommitKind::Synced },
            ..self.clone()
        }
    }

    /// Keeps the table of this name on one master with all other such tables, or spreads it over all masters.
    /// Transactions within these tables commit in one phase. Call it before [`Client::create_table`], or
    /// else moves gather or spread the table in the background.
    ///
    /// This is a hint, on which no result depends. Keeping tables together needs balancing, and the
    /// cluster spreads a table for good when it outgrows or saturates its master.
    ///
    /// # Errors
    /// [`Error::Denied`], [`Error::LimitReached`], and those of any request.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied.
    pub async fn keep_together(&self, name: &str, is_together: bool) -> Result<(), Error> {
        check_name(name)?;
        self.ask(Request::SetTogether { name: name.to_owned(), is_together }).await.map(drop)
    }

    /// Like [`Client::create_table`], but a new table lies on all masters from its first key. A table that
    /// exists spreads in the background. This saves the moves of a table that will be large or very busy.
    ///
    /// # Errors
    /// As [`Client::create_table`]. It needs the right to administer the table even if that exists.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the table may still be made, or be spread once it is made.
    pub async fn create_spread_table(&self, name: &str) -> Result<Table, Error> {
        self.keep_together(name, false).await?;
        self.create_table(name).await
    }

    /// Makes a table, or finds the one of that name. A new table begins on one master, and spreads over
    /// all when it is too large or too busy for one.
    ///
    /// # Errors
    /// [`Error::InvalidTableName`], [`Error::LimitReached`], and those of any request.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied, at most once.
    pub async fn create_table(&self, name: &str) -> Result<Table, Error> {
        check_name(name)?;
        let name = name.to_owned();
        match self.ask(Request::CreateTable { name, once: None }).await? {
            Answer::Table(table) => Ok(self.open(table.table, table.name)),
            _ => Err(Error::unexpected("the new table")),
        }
    }

    /// The table of that name. The leader confirms the cached map in one short round trip, so the
    /// call never returns a table that was dropped before it began. Keep the [`Table`] for reuse.
    ///
    /// # Errors
    /// [`Error::UnknownTable`], and those of any request.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn open_table(&self, name: &str) -> Result<Table, Error> {
        check_name(name)?;
        match self.with_fresh_map(|session| session.table_named(name)).await? {
            Some(id) => Ok(self.open(id, name.to_owned())),
            None => Err(Error::UnknownTable(name.to_owned())),
        }
    }

    /// Removes a table and all its objects.
    ///
    /// # Errors
    /// [`Error::TableNotFound`], and those of any request.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied, at most once.
    pub async fn drop_table(&self, name: &str) -> Result<(), Error> {
        check_name(name)?;
        let name = name.to_owned();
        match self.ask(Request::DropTable { name, once: None }).await? {
            Answer::Dropped => Ok(()),
            _ => Err(Error::unexpected("a confirmation of the drop")),
        }
    }

    /// Grants or revokes rights. Returns the resulting rights in that scope, once every server
    /// enforces them.
    ///
    /// # Errors
    /// [`Error::Denied`], [`Error::TableNotFound`], [`Error::LimitReached`], and those of any
    /// request.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied, at most once.
    pub async fn change_access(&self, change: AccessChange) -> Result<Rights, Error> {
        let request = Request::ChangeAccess { change, once: None };
        match self.ask(request).await? {
            Answer::Rights(rights) => Ok(rights),
            _ => Err(Error::unexpected("the new rights")),
        }
    }

    /// The counters of this client and its clones.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let all = self.shards.all.iter();
        let each = all.filter_map(|shard| Some(shard.lock_own().ok()?.session.counters()));
        each.fold(Counters::default(), |sum, counters| sum + counters)
    }

    /// How the cluster hashes keys: a key is in the tablet that has its hash.
    #[must_use]
    pub fn key_hasher(&self) -> KeyHasher {
        self.shards.hasher()
    }

    /// All tables, by id.
    ///
    /// # Errors
    /// The errors of any request: [`Error::Timeout`] and [`Error::Unavailable`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn tables(&self) -> Result<Vec<TableInfo>, Error> {
        let info = |table: &MappedTable| TableInfo {
            name: table.name.clone(),
            id: table.table,
            tablets: table.tablets.len(),
        };
        self.with_fresh_map(|session| session.tables().iter().map(info).collect()).await
    }

    /// All tables by id, with their tablets and owners.
    ///
    /// # Errors
    /// Those of any request.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn tablet_map(&self) -> Result<Vec<MappedTable>, Error> {
        self.with_fresh_map(|session| session.tables().to_vec()).await
    }

    /// Calls `inspect` on a session whose map has every change that was decided before this call.
    async fn with_fresh_map<T>(
        &self,
        inspect: impl FnOnce(&ClientSession<Link>) -> T,
    ) -> Result<T, Error> {
        let shard = self.shards.next();
        refresh_map(&shard, self.deadline).await?;
        Ok(inspect(&shard.lock().session))
    }

    /// The state of the cluster: its servers, its recoveries, and counts of tables and tablets.
    ///
    /// # Errors
    /// Those of any request.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        match self.ask(Request::Status).await? {
            Answer::Status(status) => Ok(*status),
            _ => Err(Error::unexpected("the cluster's status")),
        }
    }

    async fn ask(&self, request: Request) -> Result<Answer, Error> {
        ask(&self.shards.next(), request, self.deadline).await
    }

    fn open(&self, id: TableId, name: String) -> Table {
        Table::new(self.shards.clone(), id, name.into(), self.deadline)
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    if is_table_name(name) { Ok(()) } else { Err(Error::InvalidTableName) }
}
