//! The part of an [`Identity`] that only sockets need: its TLS credentials and its transport.

use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use ramkeep_wire::Party;
use ramkeep_wire::hello::SharedKey;

use super::tls::{Credentials, CredentialsError, shared_key};
use crate::net::transport::Transport;
use crate::protocol::identity::Identity;
use crate::protocol::principal::PeerPrincipal;

#[derive(Debug, Default)]
pub(crate) struct SocketSettings {
    /// The credentials for TLS with processes of other users and machines.
    credentials: OnceLock<Option<Credentials>>,
    transport: Mutex<Transport>,
    is_portable: AtomicBool,
    /// Whether clients of this process log in with passwords.
    has_passwords: AtomicBool,
}

impl Identity {
    /// An identity from the key in `key_file`, or from the files in the directory `certificate`.
    /// Without either, the process talks only to its own user on its own machine. For `everywhere`
    /// see [`Credentials::everywhere`]. `insecure` gives [`Identity::insecure`] and excludes the
    /// other arguments.
    ///
    /// # Errors
    /// When a file is unreadable or invalid, or `everywhere` is set without credentials.
    pub fn from_files(
        key_file: Option<&Path>,
        certificate: Option<&Path>,
        everywhere: bool,
        insecure: bool,
    ) -> Result<Self, CredentialsError> {
        if insecure {
            let is_alone = key_file.is_none() && certificate.is_none() && !everywhere;
            return is_alone.then(Self::insecure).ok_or(CredentialsError::Insecure);
        }
        // A certificate replaces the shared key.
        let key_file = key_file.filter(|_| certificate.is_none());
        let identity = Self::new(key_file.map(shared_key).transpose()?);
        let credentials = match (certificate, identity.key()) {
            (Some(directory), _) => Credentials::from_directory(directory)?,
            (None, Some(key)) => Credentials::of_key(key),
            (None, None) if everywhere => return Err(CredentialsError::None),
            (None, None) => return Ok(identity),
        };
        Ok(identity.with_credentials(match everywhere {
            true => credentials.everywhere(),
            false => credentials,
        }))
    }

    /// Sets the TLS credentials. By default they are derived from the shared key.
    ///
    /// # Panics
    /// When the identity was in use before.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        if let Some(PeerPrincipal::Certified { name, .. }) = credentials.principal() {
            drop(self.0.name.set(name));
        }
        let set = self.0.sockets.credentials.set(Some(credentials));
        assert!(set.is_ok(), "credentials come before connections");
        self
    }

    /// Notes that clients of this process log in with passwords. Like a certificate, they end the
    /// trust in root.
    #[must_use]
    pub fn with_passwords(self) -> Self {
        self.0.sockets.has_passwords.store(true, Ordering::Relaxed);
        self
    }

    /// Whether a peer is trusted without TLS or a password. This is the rule of every port.
    ///
    /// | this process | trusts |
    /// |---|---|
    /// | is insecure | everybody |
    /// | has no credentials | its own user and root, on this machine |
    /// | has a key, a certificate or passwords | its own user on this machine |
    /// | encrypts everywhere | nobody |
    ///
    /// Credentials exclude root, because port forwarders run as root and would lend its trust to every
    /// remote peer. `is_of_same_user` asks the kernel about the peer. Its argument says whether root counts.
    pub(super) fn trusts_plaintext_peer(
        &self,
        is_of_same_user: impl FnOnce(bool) -> io::Result<bool>,
    ) -> io::Result<bool> {
        let has_passwords = self.0.sockets.has_passwords.load(Ordering::Relaxed);
        match self.credentials() {
            _ if self.is_insecure() => Ok(true),
            Some(credentials) if credentials.are_used_everywhere() => Ok(false),
            credentials => is_of_same_user(credentials.is_none() && !has_passwords),
        }
    }

    /// Sets the fastest transport that this process uses and offers.
    #[must_use]
    pub fn with_transport(self, transport: Transport) -> Self {
        *self.0.sockets.transport.lock() = transport;
        self
    }

    pub(crate) fn transport(&self) -> Transport {
        *self.0.sockets.transport.lock()
    }

    /// Connects only by the means that [every system](crate::platform) has.
    #[must_use]
    pub fn portable(self) -> Self {
        self.0.sockets.is_portable.store(true, Ordering::Relaxed);
        self.with_transport(Transport::Tcp)
    }

    pub(crate) fn is_portable(&self) -> bool {
        self.0.sockets.is_portable.load(Ordering::Relaxed)
    }

    /// An identity that neither encrypts nor authenticates. Only insecure peers talk to it.
    #[must_use]
    pub fn insecure() -> Self {
        let identity = Self::new(Some(SharedKey::NO_SECRET));
        drop(identity.0.sockets.credentials.set(None));
        identity
    }

    /// Whether this is an [insecure](Identity::insecure) identity.
    #[must_use]
    pub fn is_insecure(&self) -> bool {
        self.key() == Some(&SharedKey::NO_SECRET)
    }

    /// Whether this process's certificate allows it to be `party`.
    #[must_use]
    pub fn may_be(&self, party: Party) -> bool {
        let principal = self.credentials().and_then(Credentials::principal);
        principal.is_none_or(|principal| principal.may_be(party))
    }

    /// Whether this process can communicate with processes of other users or machines.
    pub(crate) fn allows_remote_peers(&self) -> bool {
        self.is_insecure() || self.credentials().is_some()
    }

    /// Whether connections of this process may use TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.credentials().is_some()
    }

    /// The TLS credentials, if there is a certificate or a shared key.
    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        let of_key = || self.key().map(Credentials::of_key);
        self.0.sockets.credentials.get_or_init(of_key).as_ref()
    }
}
