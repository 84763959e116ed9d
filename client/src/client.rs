//! The client: connecting, and tables.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_rpc::{Address, Identity, PollMode, Transport};
use ramkeep_wire::access::{AccessChange, Rights};
use ramkeep_wire::coordinator::{Answer, ClusterStatus, MappedTable, Request};
use ramkeep_wire::limits::is_table_name;
use ramkeep_wire::{KeyHasher, TableId};

use crate::error::Error;
use crate::limits::{DEFAULT_DEADLINE, MAX_CONNECTIONS_PER_SERVER, MAX_COORDINATORS};
use crate::session::ClientSession;
use crate::shell::{ClientState, Lane, ask, drive, wait_for_map};
use crate::table::Table;

/// A connection to a cluster. Cheap to clone, and usable from any task, thread and executor.
///
/// The client does its background work on the tokio runtime that connected it. If that runtime is
/// idle or dropped while calls wait elsewhere, the client moves the work to a thread of its own.
/// The move delays those calls once, by about a tenth of a second. A runtime that is busy keeps the
/// work, unless it has no turn for it in two seconds.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<ClientState>,
    deadline: Duration,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("connections_per_server", &self.shared.lanes.len())
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}

/// How to connect.
///
/// ```
/// use std::time::Duration;
/// use ramkeep_client::{Client, PollMode};
///
/// let builder = Client::builder()
///     .coordinators(["127.0.0.1:7100", "127.0.0.1:7101"])
///     .key_file("/etc/ramkeep/key")
///     .deadline(Duration::from_secs(3))
///     .poll_mode(PollMode::Adaptive)
///     .connections(2);
/// // builder.connect().await?
/// # drop(builder);
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    coordinators: Vec<String>,
    key_file: Option<PathBuf>,
    certificate: Option<PathBuf>,
    encrypt_everywhere: bool,
    insecure: bool,
    deadline: Duration,
    poll_mode: PollMode,
    transport: Transport,
    connections: usize,
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            coordinators: Vec::new(),
            key_file: None,
            certificate: None,
            encrypt_everywhere: false,
            insecure: false,
            deadline: DEFAULT_DEADLINE,
            poll_mode: PollMode::default(),
            transport: Transport::default(),
            connections: 1,
        }
    }
}

impl Builder {
    /// The coordinators' addresses, as `host:port` or `unix:/path`. One running coordinator is
    /// enough to find the others.
    pub fn coordinators<I>(mut self, addresses: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.coordinators = addresses.into_iter().map(Into::into).collect();
        self
    }

    /// The file with the cluster's shared key. Without it, and without a certificate, only
    /// processes of the same user on this machine can be talked to.
    pub fn key_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.key_file = Some(path.into());
        self
    }

    /// The directory with a client's certificate, as `ramkeep cert client` makes it.
    pub fn certificate(mut self, directory: impl Into<PathBuf>) -> Self {
        self.certificate = Some(directory.into());
        self
    }

    /// Whether to also encrypt connections to processes of the same user on the same machine.
    pub fn encrypt_everywhere(mut self, yes: bool) -> Self {
        self.encrypt_everywhere = yes;
        self
    }

    /// Whether to connect without authentication or encryption. Works only with a cluster that runs
    /// with `--insecure`. Anybody on the network path can read and change everything. Cannot be
    /// combined with a key or a certificate.
    pub fn insecure(mut self, yes: bool) -> Self {
        self.insecure = yes;
        self
    }

    /// How long an operation may take, with all its retries. 10 s unless set.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// How answers are waited for. Adaptive unless set.
    pub fn poll_mode(mut self, mode: PollMode) -> Self {
        self.poll_mode = mode;
        self
    }

    /// The fastest transport to servers of the same user on this machine. Shared memory unless set.
    pub fn transport(mut self, transport: Transport) -> Self {
        self.transport = transport;
        self
    }

    /// The number of connections to each server; 1 unless set. Clones of the client and of its
    /// tables use them round-robin. Many tasks can share one; more help when many threads use one
    /// client.
    pub fn connections(mut self, count: usize) -> Self {
        self.connections = count.clamp(1, MAX_CONNECTIONS_PER_SERVER);
        self
    }

    /// Connects: returns when a coordinator has answered with the tablet map.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::KeyFile`], and [`Error::Unavailable`] when no coordinator
    /// answers within the deadline or they refuse the key.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future closes the connections opened so far.
    pub async fn connect(self) -> Result<Client, Error> {
        let unavailable = |reason: String| Error::Unavailable { reason };
        check_coordinators(&self.coordinators)?;
        let identity = Identity::from_files(
            self.key_file.as_deref(),
            self.certificate.as_deref(),
            self.encrypt_everywhere,
            self.insecure,
        )
        .map_err(|error| Error::KeyFile(error.to_string()))?
        .with_transport(self.transport);
        let mut lanes = Vec::with_capacity(self.connections);
        for _ in 0..self.connections {
            let mut nonce = [0; 16];
            getrandom::fill(&mut nonce).map_err(|error| unavailable(error.to_string()))?;
            let session = ClientSession::new(identity.clone(), self.coordinators.clone(), nonce);
            let lane = Lane::new(session, identity.clone(), self.poll_mode);
            lanes.push(Arc::new(lane));
        }
        let shared = Arc::new(ClientState::new(lanes));
        for lane in &shared.lanes {
            drive(lane).map_err(|error| unavailable(format!("cannot start a thread: {error}")))?;
        }
        for lane in &shared.lanes {
            wait_for_map(lane, 1, self.deadline).await?;
        }
        let deadline = self.deadline;
        Ok(Client { shared, deadline })
    }
}

/// A table's name and id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableInfo {
    /// Its name.
    pub name: String,
    /// Its id, never used for another.
    pub id: TableId,
    /// The number of its tablets.
    pub tablets: usize,
}

impl Client {
    /// Connects to the cluster of these coordinators: the short form of [`Client::builder`].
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

    /// How to connect, in detail.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// A clone of this client whose operations have another deadline.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self {
            shared: self.shared.clone(),
            deadline,
        }
    }

    /// Makes a table, or finds the one of that name.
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
            other => Err(unexpected(&other)),
        }
    }

    /// The table of that name. The leader confirms the cached map in one short round trip, so the
    /// call never returns a table that was dropped before it began. Keep the [`Table`] for reuse.
    ///
    /// # Errors
    /// [`Error::TableNotFound`], and those of any request.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn table(&self, name: &str) -> Result<Table, Error> {
        check_name(name)?;
        match self.with_fresh_map().await?.table_named(name) {
            Some(id) => Ok(self.open(id, name.to_owned())),
            None => Err(Error::TableNotFound),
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
            other => Err(unexpected(&other)),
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
            other => Err(unexpected(&other)),
        }
    }

    /// How the cluster hashes keys: a key is in the tablet that has its hash.
    #[must_use]
    pub fn key_hasher(&self) -> KeyHasher {
        self.shared.next_lane().key_hasher()
    }

    /// All tables, by id.
    ///
    /// # Errors
    /// The errors of any request: [`Error::Timeout`] and [`Error::Unavailable`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn tables(&self) -> Result<Vec<TableInfo>, Error> {
        let lane = self.with_fresh_map().await?;
        Ok(lane.with_tables(|tables| {
            let info = |table: &MappedTable| TableInfo {
                name: table.name.clone(),
                id: table.table,
                tablets: table.tablets.len(),
            };
            tables.iter().map(info).collect()
        }))
    }

    /// All tables by id, with their tablets and owners.
    ///
    /// # Errors
    /// Those of any request.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn tablet_map(&self) -> Result<Vec<MappedTable>, Error> {
        Ok(self.with_fresh_map().await?.with_tables(<[_]>::to_vec))
    }

    /// A lane whose map has every change that was decided before this call.
    async fn with_fresh_map(&self) -> Result<Arc<Lane>, Error> {
        let lane = self.shared.next_lane();
        let number = lane.refresh_map();
        wait_for_map(&lane, number, self.deadline).await?;
        Ok(lane)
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
            other => Err(unexpected(&other)),
        }
    }

    async fn ask(&self, request: Request) -> Result<Answer, Error> {
        ask(&self.shared.next_lane(), request, self.deadline).await
    }

    fn open(&self, id: TableId, name: String) -> Table {
        Table::new(self.shared.clone(), id, name.into(), self.deadline)
    }
}

/// Refuses a list through which no cluster can ever be reached.
fn check_coordinators(addresses: &[String]) -> Result<(), Error> {
    let count = addresses.len();
    if !(1..=MAX_COORDINATORS).contains(&count) {
        let what = format!("expected 1 to {MAX_COORDINATORS} coordinators, got {count}");
        return Err(Error::Config(what));
    }
    let parsed = addresses.iter().map(|text| text.parse::<Address>());
    match parsed.reduce(Result::or) {
        Some(Err(error)) => Err(Error::Config(error.to_string())),
        _ => Ok(()),
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    match is_table_name(name) {
        true => Ok(()),
        false => Err(Error::InvalidTableName),
    }
}

fn unexpected(answer: &Answer) -> Error {
    Error::Protocol(format!("the coordinator answered with {answer:?}"))
}
