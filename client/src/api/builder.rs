//! The settings of a client, and connecting with them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ramkeep_rpc::{Address, Identity, PollMode, Transport};

use super::client::Client;
use crate::error::Error;
use crate::limits::{DEFAULT_DEADLINE, MAX_CONNECTIONS_PER_SERVER, MAX_COORDINATORS};
use crate::runtime::call::wait_for_map;
use crate::runtime::shards::{Shards, no_thread};
use crate::runtime::watchdog::drive;
use crate::transaction::CommitKind;

/// Configures and connects a [`Client`].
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
    /// The environment variable that asked for the key, the certificate or encryption.
    pub(super) credentials_from: Option<&'static str>,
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
            credentials_from: None,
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
    ///
    /// An element may list several addresses with commas: `["a:7100,b:7100"]`. The path of a Unix socket may
    /// contain commas too. So an element that begins with `unix:` is not split if that socket exists, or if
    /// one of its parts is not a valid address.
    pub fn coordinators<I>(mut self, addresses: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.coordinators = addresses.into_iter().map(Into::into).collect();
        self
    }

    /// The file with the cluster's shared key. Without a key or a certificate, the client can connect only to
    /// processes of the same user on this machine.
    pub fn key_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.key_file = Some(path.into());
        self.credentials_from = None;
        self
    }

    /// The directory with a client's certificate, as `ramkeep cert client` makes it.
    pub fn certificate(mut self, directory: impl Into<PathBuf>) -> Self {
        self.certificate = Some(directory.into());
        self.credentials_from = None;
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

    /// Whether calls poll or sleep while they wait for answers. Adaptive unless set.
    pub fn poll_mode(mut self, mode: PollMode) -> Self {
        self.poll_mode = mode;
        self
    }

    /// The transport to try first for servers of the same user on this machine. Shared memory unless set.
    pub fn transport(mut self, transport: Transport) -> Self {
        self.transport = transport;
        self
    }

    /// The number of connections to each server; 1 unless set. Clones of the client and of its tables use
    /// them round-robin. Many tasks can share one connection. More connections help when many threads use one
    /// client.
    pub fn connections(mut self, count: usize) -> Self {
        self.connections = count.clamp(1, MAX_CONNECTIONS_PER_SERVER);
        self
    }

    /// Connects to the cluster. Returns when a coordinator has sent the tablet map.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::KeyFile`], and [`Error::Unavailable`] when no coordinator
    /// answers within the deadline or they refuse the key.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future closes the connections opened so far.
    pub async fn connect(self) -> Result<Client, Error> {
        let listed = self.coordinators.iter().flat_map(|list| addresses_in(list));
        let coordinators: Vec<String> = listed.map(str::to_owned).collect();
        check_coordinators(&coordinators)?;
        let identity = Identity::from_files(
            self.key_file.as_deref(),
            self.certificate.as_deref(),
            self.encrypt_everywhere,
            self.insecure,
        )
        .map_err(|error| match self.credentials_from {
            Some(variable) => Error::KeyFile(format!("{error}; see the variable {variable}")),
            None => Error::KeyFile(error.to_string()),
        })?
        .with_transport(self.transport);
        let shards = if ramkeep_rpc::platform::is_portable() {
            Shards::new(self.connections, &identity.portable(), &coordinators, PollMode::Never)?
        } else {
            Shards::new(self.connections, &identity, &coordinators, self.poll_mode)?
        };
        for shard in &shards.all {
            drive(shard).map_err(|error| no_thread(&error))?;
        }
        for shard in &shards.all {
            wait_for_map(shard, 1, self.deadline).await?;
        }
        // Caches the hasher, so that later calls take no lock, which a forked child must not do.
        shards.hasher();
        let deadline = self.deadline;
        Ok(Client { shards, deadline, commits: CommitKind::Synced })
    }
}

/// The addresses in a text that may list several with commas.
fn addresses_in(list: &str) -> Vec<&str> {
    let parts = list.split(',').map(str::trim);
    let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
    let is_one_path = |path: &str| {
        let is_no_address = |part: &&str| part.parse::<Address>().is_err();
        parts.len() == 1 || parts.iter().any(is_no_address) || Path::new(path).exists()
    };
    if parts.is_empty() || list.strip_prefix("unix:").is_some_and(is_one_path) {
        vec![list]
    } else {
        parts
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
    // One valid address is enough to find the other coordinators.
    match parsed.reduce(Result::or) {
        Some(Err(error)) => Err(Error::Config(error.to_string())),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_split_at_its_commas_and_a_path_is_not() {
        for (list, addresses) in [
            ("a:1,b:2", &["a:1", "b:2"][..]),
            ("a:1, [::1]:2,\n", &["a:1", "[::1]:2"]),
            ("a:1,unix:/b", &["a:1", "unix:/b"]),
            ("unix:/none/a,unix:/b,c:3", &["unix:/none/a", "unix:/b", "c:3"]),
        ] {
            assert_eq!(addresses_in(list), addresses);
        }
        for whole in ["a:1", "", ",", "unix:/a,b/c", "unix:/a,", "unix:/a "] {
            assert_eq!(addresses_in(whole), [whole]);
        }
    }

    #[test]
    fn a_path_that_looks_like_a_list_stays_whole_if_it_exists() {
        let path = std::env::temp_dir().join(format!("socket-{},b:2", std::process::id()));
        let list = format!("unix:{}", path.display());
        assert_eq!(addresses_in(&list).len(), 2);
        std::fs::write(&path, "").unwrap();
        let addresses = addresses_in(&list);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(addresses, [&list]);
    }
}
