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
/// The client does its background work on the tokio runtime that connected it. If that runtime is idle or
/// dropped while other threads wait for calls, the client moves the work to a thread of its own. The move
/// delays those calls once, by about a tenth of a second. If the runtime is busy with other tasks, the client
/// moves the work only after it has not run for two seconds.
///
/// A client belongs to the process that connected it. In a forked child its calls fail with
/// [`Error::Forked`], and dropping it does nothing. The client detects only forks that use the C library's
/// `fork`.
///
/// Any call that sends a request can fail with [`Error::Timeout`] or [`Error::Unavailable`]. The methods'
/// documentation calls these "the errors of any request".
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

    /// A clone of this client with fast commits turned on or off. By default, a commit of several keys waits
    /// until the backups have synced it to disk. A *fast commit* returns once it is in the backups' memory,
    /// as a plain write does.
    ///
    /// A power failure of the whole cluster can lose the fast commits of the last `--sync-every`, but never a
    /// part of one commit. A commit of more than 4,096 keys or 4 MiB always waits for the disks.
    #[must_use]
    pub fn with_fast_commits(&self, are_fast: bool) -> Self {
        Self {
            commits: if are_fast { CommitKind::Fast } else { CommitKind::Synced },
            ..self.clone()
        }
    }

    /// Sets where the table of this name is placed. If `is_together` is true, the table stays on one master
    /// with all other tables that are kept together, so transactions within these tables commit in one phase,
    /// which is faster. If it is false, the table is spread over all masters.
    ///
    /// Call this before [`Client::create_table`]. For a table that exists, the cluster moves the data in the
    /// background.
    ///
    /// This is only a hint: it affects speed, and never a result. Keeping tables together works only while
    /// the cluster's balancing is on. If a table becomes too large or too busy for its master, the cluster
    /// spreads it permanently.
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

    /// Like [`Client::create_table`], but a new table is spread over all masters from the start. Use this for
    /// a table that will be large or very busy, so that its data need not move later. A table that exists
    /// stays where it is.
    ///
    /// # Errors
    /// As [`Client::create_table`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the table may still be created. If it is not, a later table
    /// of this name may still be spread.
    pub async fn create_spread_table(&self, name: &str) -> Result<Table, Error> {
        match self.open_table(name).await {
            Err(Error::UnknownTable(_)) => self.keep_together(name, false).await?,
            opened => drop(opened?),
        }
        self.create_table(name).await
    }

    /// Creates a table, or opens it if it exists. A new table begins on one master, and spreads over all
    /// masters when it becomes too large or too busy for one.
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

    /// Opens the table of this name. The call checks the cached tablet map with the leading coordinator, so
    /// it never returns a table that was dropped before the call began. That costs a round trip, so keep the
    /// [`Table`] for reuse.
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

    /// Removes a table and all its objects, once its transactions have ended.
    ///
    /// # Errors
    /// [`Error::TableNotFound`], [`Error::Unavailable`] if a tablet of the table stays down, and those of any request.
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

    /// The cluster's hash function for keys. A key belongs to the tablet whose range contains the key's hash.
    #[must_use]
    pub fn key_hasher(&self) -> KeyHasher {
        self.shards.hasher()
    }

    /// All tables, sorted by id.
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

    /// All tables, sorted by id, with their tablets and the servers that own them.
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
