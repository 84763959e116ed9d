//! The three envelopes that open a connection: protocol version, cluster id, and a shared-key
//! challenge in both directions.
//!
//! ```text
//! connecting side                      accepting side
//!   Hello { cluster, nonce_c, .. }  ->
//!                                   <- Welcome { cluster, nonce_s, mac = M(accepting) }
//!   Proof { mac = M(connecting) }   ->
//! ```
//! M(side) is keyed BLAKE3, under the cluster's shared key, of the side's label and all that both
//! sides have said: see [`mac`]. Without a key both macs are zero.
//!
//! The headers of `Hello` and `Welcome` name their sender's newest version, in the correlation. The
//! connection has the lower of the two. Each side refuses a peer below [`ProtocolVersion::OLDEST`].

use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

use crate::ids::{ClusterId, Party};
use crate::version::{LATEST_RELEASE, ProtocolVersion, upgrade_step};

/// The shared key of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedKey(pub [u8; 32]);

impl Drop for SharedKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl std::fmt::Debug for SharedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SharedKey(..)")
    }
}

impl SharedKey {
    /// The key of insecure processes. It differs from having no key, so a secure process refuses an
    /// insecure peer.
    pub const NO_SECRET: Self = Self([0; 32]);

    /// The key made from the contents of a key file: at least 16 bytes after trimming white space.
    #[must_use]
    pub fn from_file_contents(contents: &[u8]) -> Option<Self> {
        let trimmed = contents.trim_ascii();
        (trimmed.len() >= Self::MIN_FILE_BYTES)
            .then(|| Self(blake3::derive_key("ramkeep shared key file v1", trimmed)))
    }

    /// Derives a separate secret from the key for each purpose.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        blake3::derive_key(purpose, &self.0)
    }

    /// The minimum length of a key file.
    pub const MIN_FILE_BYTES: usize = 16;
}

/// Opens a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The cluster the sender belongs to; zero when it doesn't know yet.
    pub cluster: ClusterId,
    /// The connecting party; `NONE` if it has no id yet.
    pub from: Party,
    /// The expected peer; `NONE`: any.
    pub to: Party,
    /// Fresh random bytes.
    pub nonce: [u8; 16],
}

/// Answers a hello.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The cluster the accepting side belongs to; zero when it doesn't know yet.
    pub cluster: ClusterId,
    /// The accepting party.
    pub party: Party,
    /// Fresh random bytes.
    pub nonce: [u8; 16],
    /// Proof that the accepting side has the key.
    pub mac: [u8; 32],
}

/// Ends the challenge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// Proof that the connecting side has the key.
    pub mac: [u8; 32],
}

/// Why a side closes the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// Another protocol version; names the one spoken here.
    #[error("the peer speaks protocol version {0}")]
    Version(u16),
    /// Another cluster.
    #[error("the peer belongs to cluster {0}")]
    Cluster(ClusterId),
    /// The shared keys differ, or one side has none.
    #[error("the peer does not share this cluster's key, or only one of the two is `--insecure`")]
    Key,
    /// Meant for another process (a restarted server is a new one).
    #[error("expected another process at this address, but {0} answered")]
    Party(Party),
    /// Too many connections.
    #[error("the peer takes no more connections")]
    Busy,
    /// An envelope or its payload is invalid.
    #[error("the peer could not read what it was sent: {0}")]
    Malformed(String),
    /// The process is stopping.
    #[error("the peer is stopping")]
    Stopping,
    /// One side does not know its cluster yet, which only a connection to a coordinator allows.
    #[error("one of the two sides does not know its cluster yet")]
    NoCluster,
    /// The sender's role does not allow this.
    #[error("the peer takes no {0}")]
    Role(String),
    /// TLS is required: the peer is another user or machine, or `--encrypt` is set.
    #[error("the peer talks to this process only with the cluster's key or a certificate")]
    Stranger,
    /// The name in the certificate is blocked.
    #[error("{0} is blocked; `ramkeep user` shows who is")]
    Blocked(String),
    /// A server is not in the other side's server list. This is usual while it joins.
    #[error("{0} is not in the server list yet")]
    Unlisted(Party),
    /// One side speaks no version from [`ProtocolVersion::OLDEST`] on.
    #[error(
        "a process from before ramkeep {LATEST_RELEASE} cannot work with ramkeep {this}. Restart that process with \
         {this}, or rebuild it if it is a client. If the whole cluster is that old: {}",
        upgrade_step(),
        this = env!("CARGO_PKG_VERSION")
    )]
    OldProcess,
    /// The coordinator's cluster runs below [`ProtocolVersion::OLDEST`].
    #[error("the cluster runs below version {}. {}", ProtocolVersion::OLDEST, upgrade_step())]
    OldCluster,
}

impl Refusal {
    /// Whether a retry will fail in the same way until the configuration changes.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.is_too_old()
            || matches!(self, Self::Version(_) | Self::Cluster(_) | Self::Key | Self::Blocked(_))
    }

    /// Whether the peer or its cluster needs an upgrade first.
    #[must_use]
    pub fn is_too_old(&self) -> bool {
        matches!(self, Self::OldProcess | Self::OldCluster)
    }
}

/// The side that a mac authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The one that connected.
    Connecting,
    /// The one that accepted.
    Accepting,
}

/// The mac of one side over the whole exchange: everything in `hello` and, but for its mac, in
/// `welcome`. It also covers the `versions` in their two headers. Zero without a key.
#[must_use]
pub fn mac(
    key: Option<&SharedKey>,
    side: Side,
    hello: &Hello,
    welcome: &Welcome,
    versions: [ProtocolVersion; 2],
) -> [u8; 32] {
    let Some(key) = key else { return [0; 32] };
    let mut hasher = blake3::Hasher::new_keyed(&key.0);
    // Without the label, a peer could return the other side's mac as its own proof.
    hasher.update(match side {
        Side::Connecting => b"ramkeep hello: connecting",
        Side::Accepting => b"ramkeep hello: accepting ",
    });
    hasher.update(&hello.nonce);
    hasher.update(&welcome.nonce);
    hasher.update(&hello.cluster.0);
    hasher.update(&welcome.cluster.0);
    hasher.update(&hello.from.0.to_le_bytes());
    hasher.update(&hello.to.0.to_le_bytes());
    hasher.update(&welcome.party.0.to_le_bytes());
    for version in versions {
        hasher.update(&version.0.to_le_bytes());
    }
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ServerId;

    #[test]
    fn a_mac_covers_all_that_both_sides_said() {
        let key = SharedKey([1; 32]);
        let hello = Hello {
            cluster: ClusterId([2; 16]),
            from: Party::server(ServerId(3)),
            to: Party::server(ServerId(4)),
            nonce: [5; 16],
        };
        let welcome = Welcome {
            cluster: ClusterId([2; 16]),
            party: Party::server(ServerId(4)),
            nonce: [6; 16],
            mac: [0; 32],
        };
        let cluster = ClusterId([9; 16]);
        let party = Party::NONE;
        let nonce = [9; 16];
        let mut exchanges = vec![(hello.clone(), welcome.clone())];
        let others = [
            Hello { cluster, ..hello.clone() },
            Hello { from: party, ..hello.clone() },
            Hello { to: party, ..hello.clone() },
            Hello { nonce, ..hello.clone() },
        ];
        exchanges.extend(others.map(|other| (other, welcome.clone())));
        let others = [
            Welcome { cluster, ..welcome.clone() },
            Welcome { party, ..welcome.clone() },
            Welcome { nonce, ..welcome.clone() },
        ];
        exchanges.extend(others.map(|other| (hello.clone(), other)));
        let versions = [[18, 18], [19, 19], [18, 19], [19, 18]].map(|two| two.map(ProtocolVersion));
        let mut macs = std::collections::BTreeSet::new();
        for (hello, welcome) in &exchanges {
            for side in [Side::Connecting, Side::Accepting] {
                macs.extend(versions.map(|two| mac(Some(&key), side, hello, welcome, two)));
            }
        }
        assert_eq!(macs.len(), 2 * exchanges.len() * versions.len());
        let keyless = mac(None, Side::Accepting, &hello, &welcome, versions[1]);
        assert_eq!(keyless, [0; 32]);
    }
}
