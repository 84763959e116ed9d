//! A process's certificate and key, and the authorities that it trusts.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use ramkeep_wire::hello::SharedKey;
use rcgen::{CertificateParams, KeyPair};
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use zeroize::{Zeroize, Zeroizing};

use super::names::{KEY_HOLDER, MEMBER, proved_by};
use super::verifier::{Believed, authorities};
use crate::private::{check, read_key};
use crate::proved::Proved;

/// The certificate of the cluster's authority.
pub const AUTHORITY_FILE: &str = "authority.pem";
/// The authority for client certificates only. Without this file the cluster's authority is used.
pub const CLIENTS_FILE: &str = "clients.pem";
/// A process' certificate.
pub const CERTIFICATE_FILE: &str = "certificate.pem";
/// Its private key.
pub const KEY_FILE: &str = "key.pem";

/// Why credentials can't be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file is not there, or holds something else.
    #[error("{path}: {what}")]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// Encryption was asked for without a key file or certificate.
    #[error("there is no key file and no certificate to encrypt with")]
    None,
    /// `--insecure` was combined with credentials or encryption.
    #[error(
        "--insecure lets everybody in: it cannot be combined with a key file, a certificate or --encrypt"
    )]
    Insecure,
    /// TLS cannot use this certificate, key and authority.
    #[error("the certificate, its key and the authority do not fit together: {0}")]
    Unfit(String),
}

/// A certificate with its key, and the trusted authorities.
#[derive(Clone, Debug)]
pub struct Credentials {
    current: Arc<Mutex<LoadedConfigs>>,
    /// The directory to reload from.
    directory: Option<PathBuf>,
    everywhere: bool,
}

/// The shortest time between two checks for changed files.
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct LoadedConfigs {
    configs: Configs,
    /// When the files were last checked.
    looked: Instant,
    is_looking: bool,
    written: Written,
}

/// When each of the files was written.
type Written = [Option<SystemTime>; 4];

/// The TLS configurations for new connections.
#[derive(Clone, Debug)]
struct Configs {
    /// The identity that peers read from the certificate.
    proves: Option<Proved>,
    accepting: Arc<ServerConfig>,
    connecting: Arc<ClientConfig>,
}

impl Credentials {
    /// What the certificate says.
    pub(crate) fn proves(&self) -> Option<Proved> {
        self.current.lock().configs.proves.clone()
    }

    /// From [`AUTHORITY_FILE`], [`CLIENTS_FILE`], [`CERTIFICATE_FILE`] and [`KEY_FILE`] in
    /// `directory`. When these change, new connections are made with what they hold then.
    ///
    /// # Errors
    /// When one is missing or holds something else, when others may read the key, and when they do
    /// not fit.
    pub fn from_directory(directory: &Path) -> Result<Self, CredentialsError> {
        let written = written(directory);
        let configs = Configs::load(directory)?;
        Ok(Self::new(configs, written, Some(directory.to_owned())))
    }

    /// Derives a self-signed certificate from the shared key. All holders of the key trust it.
    #[must_use]
    pub fn of_key(key: &SharedKey) -> Self {
        Self::new(Configs::of_key(key), [None; 4], None)
    }

    fn new(configs: Configs, written: Written, directory: Option<PathBuf>) -> Self {
        let looked = Instant::now();
        let current = LoadedConfigs {
            configs,
            looked,
            is_looking: false,
            written,
        };
        Self {
            current: Arc::new(Mutex::new(current)),
            directory,
            everywhere: false,
        }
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

    pub(crate) fn accept(&self) -> Result<rustls::Connection, rustls::Error> {
        ServerConnection::new(self.configs().accepting).map(Into::into)
    }

    pub(crate) fn connect(&self) -> Result<rustls::Connection, rustls::Error> {
        let member = ServerName::try_from(MEMBER).expect("is a name");
        ClientConnection::new(self.configs().connecting, member).map(Into::into)
    }

    /// The last valid configurations. Starts a reload in the background when one is due.
    fn configs(&self) -> Configs {
        let mut current = self.current.lock();
        let is_due = self.directory.is_some() && current.looked.elapsed() >= LOOK_EVERY;
        if is_due && !current.is_looking {
            let looking = self.clone();
            // A disk that hangs holds up this thread only.
            let thread = std::thread::Builder::new().name("certificates".to_owned());
            let begun = thread.spawn(move || {
                looking.reload();
                looking.current.lock().is_looking = false;
            });
            (current.looked, current.is_looking) = (Instant::now(), begun.is_ok());
        }
        current.configs.clone()
    }

    /// Reloads the files if they have changed.
    fn reload(&self) {
        let Some(directory) = &self.directory else {
            return;
        };
        let written = written(directory);
        let before = self.current.lock().written;
        if written == before {
            return;
        }
        match Configs::load(directory) {
            Ok(configs) => {
                let mut current = self.current.lock();
                (current.configs, current.written) = (configs, written);
            }
            // The next check tries again.
            Err(error) => {
                tracing::warn!(%error, "cannot load the new certificate; keeping the old one");
            }
        }
    }
}

fn written(directory: &Path) -> Written {
    [AUTHORITY_FILE, CLIENTS_FILE, CERTIFICATE_FILE, KEY_FILE].map(|name| {
        let metadata = std::fs::metadata(directory.join(name)).ok()?;
        metadata.modified().ok()
    })
}

impl Configs {
    fn load(directory: &Path) -> Result<Self, CredentialsError> {
        check(directory).map_err(in_file(directory))?;
        let key_path = directory.join(KEY_FILE);
        let pem = read_key(&key_path).map_err(in_file(&key_path))?;
        let key = PrivateKeyDer::from_pem_slice(&pem).map_err(in_file(&key_path))?;
        let members = certificates(&directory.join(AUTHORITY_FILE))?;
        let clients = directory.join(CLIENTS_FILE);
        let clients = match clients.exists() {
            true => certificates(&clients)?,
            false => members.clone(),
        };
        let chain = certificates(&directory.join(CERTIFICATE_FILE))?;
        Self::new([members, clients], chain, key)
            .map_err(|error| CredentialsError::Unfit(error.to_string()))
    }

    fn of_key(key: &SharedKey) -> Self {
        /// What stands before the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
        const PKCS8: [u8; 16] = [
            0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
        ];
        let secret = Zeroizing::new(key.derive("ramkeep certificate of a shared key v1"));
        let pkcs8 = PrivatePkcs8KeyDer::from([&PKCS8[..], &*secret].concat());
        let made = || -> Result<Self, Box<dyn Error>> {
            let mut pair = KeyPair::try_from(&pkcs8)?;
            let names = [MEMBER, KEY_HOLDER].map(str::to_owned);
            let certificate = CertificateParams::new(names)?.self_signed(&pair)?;
            pair.zeroize();
            let chain = vec![certificate.der().clone()];
            Self::new([chain.clone(), chain.clone()], chain, pkcs8.into())
        };
        made().expect("any 32 bytes are a key, and what is made here is well-formed")
    }

    /// `members` and `clients` are the authorities of each.
    fn new(
        [members, clients]: [Vec<CertificateDer<'static>>; 2],
        chain: Vec<CertificateDer<'static>>,
        mut key: PrivateKeyDer<'static>,
    ) -> Result<Self, Box<dyn Error>> {
        let proves = chain.first().and_then(proved_by);
        let signing = ring::sign::any_supported_type(&key);
        key.zeroize();
        let certified = CertifiedKey::new(chain, signing?);
        certified.keys_match()?;
        let (members, clients) = (authorities(members)?, authorities(clients)?);
        let provider = Arc::new(provider());
        let believed = Believed::new(&members, &clients, &provider)?;
        check_expiry(&believed, certified.cert.as_slice())?;
        let certified = Arc::new(SingleCertAndKey::from(certified));
        let mut accepting = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(believed))
            .with_cert_resolver(certified.clone());
        let mut connecting = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(members)
            .with_client_cert_resolver(certified);
        // No resumption: all servers share one TLS name, but not their sessions.
        connecting.resumption = Resumption::disabled();
        accepting.session_storage = Arc::new(NoServerSessionStorage {});
        accepting.send_tls13_tickets = 0;
        Ok(Self {
            proves,
            accepting: Arc::new(accepting),
            connecting: Arc::new(connecting),
        })
    }
}

/// Refuses a certificate that is expired or not yet valid. Warns if it expires soon.
fn check_expiry(believed: &Believed, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
    use rustls::CertificateError::{ExpiredContext, NotValidYetContext};
    const SOON: Duration = Duration::from_secs(30 * 24 * 60 * 60);
    let Some((certificate, others)) = chain.split_first() else {
        return Ok(());
    };
    let now = Duration::from_secs(UnixTime::now().as_secs());
    let over = |after| {
        let then = UnixTime::since_unix_epoch(now + after);
        let judged = believed.verify_client_cert(certificate, others, then).err();
        judged.filter(|error| {
            matches!(
                error,
                rustls::Error::InvalidCertificate(
                    ExpiredContext { .. } | NotValidYetContext { .. }
                )
            )
        })
    };
    if let Some(error) = over(Duration::ZERO) {
        return Err(error);
    }
    if over(SOON).is_some() {
        tracing::warn!("the certificate expires within 30 days: replace it");
    }
    Ok(())
}

/// Reads the shared key from a key file.
pub(crate) fn shared_key(path: &Path) -> Result<SharedKey, CredentialsError> {
    let contents = read_key(path).map_err(in_file(path))?;
    let least = SharedKey::MIN_FILE_BYTES;
    SharedKey::from_file_contents(&contents)
        .ok_or_else(|| in_file(path)(format!("a key has at least {least} bytes")))
}

/// AES for 128 bits first, which is fastest where machines have it, and strong enough.
fn provider() -> CryptoProvider {
    use ring::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256};
    #[expect(
        deprecated,
        reason = "it is for its lack of key exchanges that quantum computers can't break"
    )]
    let default = ring::default_provider();
    CryptoProvider {
        cipher_suites: vec![TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256],
        kx_groups: vec![ring::kx_group::X25519],
        ..default
    }
}

fn in_file<T: ToString>(path: &Path) -> impl Fn(T) -> CredentialsError {
    |what| CredentialsError::File {
        path: path.to_owned(),
        what: what.to_string(),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    check(path).map_err(in_file(path))?;
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let found = read.map_err(in_file(path))?;
    if found.is_empty() {
        return Err(in_file(path)("the file holds no certificate"));
    }
    Ok(found)
}
