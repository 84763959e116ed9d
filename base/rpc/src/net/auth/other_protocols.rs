//! Authentication for listeners that speak another protocol, such as HTTP or RESP.

use std::net::SocketAddr;
use std::sync::Arc;

use ramkeep_wire::Role;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

use super::tls::{Credentials, principal_of};
use super::{closed_peers, same_user};
use crate::protocol::identity::Identity;
use crate::protocol::principal::PeerPrincipal;

impl Identity {
    /// Whether the peer of a TCP connection needs no certificate or password, by the same rule as on
    /// the cluster's own ports.
    #[must_use]
    pub fn allows_plaintext(&self, theirs: SocketAddr, ours: SocketAddr) -> bool {
        let trusted = self.trusts_plaintext_peer(|or_root| {
            let owner = same_user::owner(theirs, ours);
            let owner = owner.unwrap_or_else(|_| closed_peers::owner(theirs, ours));
            Ok(owner.is_some_and(|user| same_user::is_mine(user, or_root)))
        });
        matches!(trusted, Ok(true))
    }

    /// The TLS configuration that requires a certificate of the cluster. `None` without
    /// credentials.
    pub async fn accepting_tls(&self) -> Option<Arc<ServerConfig>> {
        Some(self.credentials()?.accepting().await)
    }

    /// Whether this process has the certificate of a client, and so knows only its own rights.
    #[must_use]
    pub fn is_client(&self) -> bool {
        let principal = self.credentials().and_then(Credentials::principal);
        matches!(principal, Some(PeerPrincipal::Certified { role: Role::Client, .. }))
    }

    /// Whether this process has the certificate of an operator.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        let principal = self.credentials().and_then(Credentials::principal);
        matches!(principal, Some(PeerPrincipal::Certified { role: Role::Operator, .. }))
    }

    /// The TLS configuration that also accepts a peer without a certificate, which must then log
    /// in. `None` unless this process is an operator: no other role knows the rights of its peers.
    pub async fn accepting_tls_of_operator(&self) -> Option<Arc<ServerConfig>> {
        let own = self.credentials().filter(|_| self.is_operator())?;
        Some(own.accepting_anonymous().await)
    }

    /// Whether a certificate that TLS has verified names a role, and is not blocked.
    #[must_use]
    pub fn admits_certificate(&self, certificate: &CertificateDer<'_>) -> bool {
        principal_of(certificate).is_some_and(|principal| self.admit(&principal).is_ok())
    }
}
