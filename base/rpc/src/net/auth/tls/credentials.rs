//! A process's certificate and key, and the authorities that it trusts.
//!
//! # Invariants
//! 1. A new connection uses what the files hold when it begins. If they do not fit together, or
//!    the disk takes longer than [`RELOAD_TIMEOUT`], it uses what they held last.
//! 2. After the start, the files are read on threads that do nothing else.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ramkeep_wire::hello::SharedKey;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, ServerConnection};
use tokio::sync::oneshot;

use super::configs::Configs;
use super::expiry::CertificateExpiry;
use super::files::{
    AUTHORITY_FILE, CERTIFICATE_FILE, CLIENTS_FILE, CredentialsError, KEY_FILE, in_file,
};
use super::names::MEMBER;
use super::verifier::SeenExpiries;
use crate::net::auth::private::read_key;
use crate::net::platform::FileStamp;
use crate::protocol::identity::Identity;
use crate::protocol::principal::PeerPrincipal;

/// A certificate with its key, and the trusted authorities.
#[derive(Clone, Debug)]
pub struct Credentials {
    shared: Arc<ReloadState>,
    everywhere: bool,
}

/// How long new connections wait for a reload of the files.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a server or coordinator checks its files for changes and expiry.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct ReloadState {
    /// `None` with a shared key.
    directory: Option<PathBuf>,
    configs: Mutex<Configs>,
    /// Locked during a reload.
    last_reload: Arc<tokio::sync::Mutex<LastReload>>,
    /// When the current reload began.
    reloading_since: Mutex<Option<Instant>>,
    seen: SeenExpiries,
}

#[derive(Debug)]
struct LastReload {
    began: Instant,
    loaded: FileStamps,
    /// The files whose failure to load is already logged.
    refused: Option<FileStamps>,
}

type FileStamps = [Option<FileStamp>; 4];

impl Credentials {
    /// The identity in this process's certificate.
    pub(crate) fn principal(&self) -> Option<PeerPrincipal> {
        self.shared.configs.lock().principal.clone()
    }

    /// Loads [`AUTHORITY_FILE`], [`CLIENTS_FILE`], [`CERTIFICATE_FILE`] and [`KEY_FILE`] from
    /// `directory`. When the files change, new connections use the new contents.
    ///
    /// # Errors
    /// When a file is missing or invalid, others may read the key, or the files do not match.
    pub fn from_directory(directory: &Path) -> Result<Self, CredentialsError> {
        let stamps = stamps(directory);
        let seen = SeenExpiries::default();
        let configs = Configs::load(directory, &seen)?;
        configs.expiries.iter().for_each(CertificateExpiry::log);
        Ok(Self::new(configs, stamps, Some(directory.to_owned()), seen))
    }

    /// Derives a self-signed certificate from the shared key. All holders of the key trust it.
    #[must_use]
    pub fn of_key(key: &SharedKey) -> Self {
        Self::new(Configs::of_key(key), [None; 4], None, SeenExpiries::default())
    }

    fn new(
        configs: Configs,
        loaded: FileStamps,
        directory: Option<PathBuf>,
        seen: SeenExpiries,
    ) -> Self {
        let last_reload = LastReload { began: Instant::now(), loaded, refused: None };
        let shared = ReloadState {
            directory,
            configs: Mutex::new(configs),
            last_reload: Arc::new(last_reload.into()),
            reloading_since: Mutex::new(None),
            seen,
        };
        Self { shared: Arc::new(shared), everywhere: false }
    }

    /// Uses TLS also with local processes of the same user, instead of plaintext.
    #[must_use]
    pub fn everywhere(mut self) -> Self {
        self.everywhere = true;
        self
    }

    pub(crate) fn are_used_everywhere(&self) -> bool {
        self.everywhere
    }

    pub(crate) async fn accepting(&self) -> Arc<rustls::ServerConfig> {
        self.configs().await.accepting
    }

    pub(crate) async fn accepting_anonymous(&self) -> Arc<rustls::ServerConfig> {
        self.configs().await.accepting_anonymous
    }

    pub(crate) async fn accept(&self) -> Result<rustls::Connection, rustls::Error> {
        ServerConnection::new(self.accepting().await).map(Into::into)
    }

    pub(crate) async fn connect(&self) -> Result<rustls::Connection, rustls::Error> {
        let member = ServerName::try_from(MEMBER).expect("is a name");
        ClientConnection::new(self.configs().await.connecting, member).map(Into::into)
    }

    async fn configs(&self) -> Configs {
        let since = *self.shared.reloading_since.lock();
        let is_stuck = since.is_some_and(|since| since.elapsed() > RELOAD_TIMEOUT);
        if self.shared.directory.is_some() && !is_stuck {
            // After a timeout, the last configurations are used.
            let _ = tokio::time::timeout(RELOAD_TIMEOUT, self.await_reload()).await;
        }
        self.shared.configs.lock().clone()
    }

    /// Waits for a reload that begins after this call. Concurrent callers share one reload.
    async fn await_reload(&self) {
        let requested_at = Instant::now();
        let mut last = self.shared.last_reload.clone().lock_owned().await;
        if last.began > requested_at {
            return;
        }
        let shared = self.shared.clone();
        let (done_sender, done) = oneshot::channel::<()>();
        // The channel closes when the reload ends, and also if no thread can be started.
        drop(spawn(move || {
            shared.reload(&mut last);
            drop(done_sender);
        }));
        let _ = done.await;
    }
}

impl ReloadState {
    /// Loads the files if they have changed, and warns of expiries.
    fn reload(&self, last: &mut LastReload) {
        let Some(directory) = &self.directory else {
            return;
        };
        last.began = Instant::now();
        *self.reloading_since.lock() = Some(last.began);
        let stamps = stamps(directory);
        if stamps != last.loaded {
            match Configs::load(directory, &self.seen) {
                Ok(configs) => {
                    *self.configs.lock() = configs;
                    last.loaded = stamps;
                }
                // The failure is already logged. The next reload retries.
                Err(_) if last.refused == Some(stamps) => {}
                Err(error) => {
                    last.refused = Some(stamps);
                    tracing::warn!(%error, "cannot load the new certificate; keeping the old one");
                }
            }
        }
        *self.reloading_since.lock() = None;
        let expiries = self.configs.lock().expiries.clone();
        expiries.iter().for_each(CertificateExpiry::log);
    }

    /// Reloads periodically, as long as the credentials are in use.
    fn watch(weak: &Weak<Self>) {
        while let Some(shared) = weak.upgrade() {
            shared.reload(&mut shared.last_reload.blocking_lock());
            drop(shared);
            thread::sleep(RELOAD_INTERVAL);
        }
    }
}

impl Identity {
    /// When this process's certificate expires, and then when each of its authorities does. Follows
    /// renewals, and touches no file. Empty without a certificate.
    #[must_use]
    pub fn own_expiries(&self) -> Vec<CertificateExpiry> {
        let of = |own: &Credentials| own.shared.configs.lock().expiries.to_vec();
        self.credentials().map(of).unwrap_or_default()
    }

    /// The expiries of the certificates that listeners have presented to this process, including
    /// those that were refused as expired.
    #[must_use]
    pub fn seen_expiries(&self) -> Vec<CertificateExpiry> {
        let of = |own: &Credentials| own.shared.seen.lock().iter().cloned().collect();
        self.credentials().map(of).unwrap_or_default()
    }

    /// Logs the warnings of expiry even when no connection is made. For long-lived processes.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn watch_certificate(&self) -> io::Result<()> {
        let own = self.credentials().filter(|own| own.shared.directory.is_some());
        let weak = own.map(|own| Arc::downgrade(&own.shared));
        weak.map_or(Ok(()), |weak| spawn(move || ReloadState::watch(&weak)))
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = thread::Builder::new().name("certificates".to_owned());
    thread.spawn(work).map(drop)
}

fn stamps(directory: &Path) -> FileStamps {
    [AUTHORITY_FILE, CLIENTS_FILE, CERTIFICATE_FILE, KEY_FILE].map(|name| {
        let file = std::fs::metadata(directory.join(name)).ok()?;
        Some(FileStamp::of(&file))
    })
}

/// Reads the shared key from a key file.
pub(crate) fn shared_key(path: &Path) -> Result<SharedKey, CredentialsError> {
    let contents = read_key(path).map_err(in_file(path))?;
    let min_bytes = SharedKey::MIN_FILE_BYTES;
    SharedKey::from_file_contents(&contents)
        .ok_or_else(|| in_file(path)(format!("a key has at least {min_bytes} bytes")))
}
