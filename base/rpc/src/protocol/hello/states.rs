//! The states of a handshake: one type for each, holding the messages exchanged so far.

use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::hello::{Hello, Proof, Refusal, SharedKey, Side, Welcome, mac};
use ramkeep_wire::{ClusterId, Party, ProtocolVersion};
use subtle::ConstantTimeEq;

use super::cluster_version;
use super::refusal::{HelloError, append, append_with_version, refuse};
use crate::protocol::identity::{
    Identity, IdentityMismatch, PartyInCluster, check_same_cluster, is_for,
};

/// The state of a handshake.
#[derive(Debug)]
pub(super) enum HandshakeState {
    AwaitHello(AwaitHello),
    AwaitWelcome(AwaitWelcome),
    AwaitProof(AwaitProof),
    AwaitClusterVersion(Agreed),
    /// A connection is open, or refused.
    Ended,
}

/// The result of handling one envelope.
pub(super) enum HandshakeStep {
    Await(HandshakeState),
    Open(Agreed),
}

/// What the hello and the welcome have established.
#[derive(Clone, Copy, Debug)]
pub(super) struct Agreed {
    pub(super) peer: Party,
    pub(super) local: Party,
    pub(super) cluster: ClusterId,
    /// The newest version of the peer.
    pub(super) version: ProtocolVersion,
}

impl HandshakeState {
    /// The kind of envelope that comes next.
    pub(super) fn expects(&self) -> Kind {
        match self {
            Self::AwaitHello(_) => Kind::Hello,
            Self::AwaitWelcome(_) => Kind::Welcome,
            Self::AwaitProof(_) => Kind::Proof,
            Self::AwaitClusterVersion(_) => Kind::CoordinatorResponse,
            Self::Ended => panic!("a handshake that has ended was given more bytes"),
        }
    }
}

/// The accepting side, before the first message.
#[derive(Debug)]
pub(super) struct AwaitHello {
    pub(super) identity: Identity,
    pub(super) nonce: [u8; 16],
}

impl AwaitHello {
    pub(super) fn handle(
        self,
        header: &Header,
        hello: Hello,
        out: &mut Vec<u8>,
    ) -> Result<HandshakeStep, HelloError> {
        // Read once: the process may enlist between two reads.
        let local = self.identity.party();
        let cluster = self.identity.cluster();
        if header.from != hello.from || header.to != hello.to {
            return refuse(Refusal::Malformed("hello unlike its header".to_owned()));
        }
        let accepting = PartyInCluster { party: local, cluster };
        let mut mismatch = check_same_cluster(connecting(&hello), accepting).err();
        planted::hook!(HELLO_ANY_CLUSTER => mismatch.take_if(|it| matches!(it, IdentityMismatch::Cluster)));
        if let Some(mismatch) = mismatch {
            return refuse(mismatch.refusal(cluster));
        }
        if !is_for(local, hello.to) {
            return refuse(Refusal::Party(local));
        }
        let key = self.identity.key().cloned();
        let mut welcome = Welcome { cluster, party: local, nonce: self.nonce, mac: [0; 32] };
        let theirs = peer_version(header)?;
        let ours = self.identity.newest();
        let versions = [theirs, ours];
        welcome.mac = mac(key.as_ref(), Side::Accepting, &hello, &welcome, versions);
        append_with_version(out, Kind::Welcome, local, hello.from, ours, &welcome);
        let state = AwaitProof { key, hello, welcome, versions };
        Ok(HandshakeStep::Await(HandshakeState::AwaitProof(state)))
    }
}

/// The connecting side, after it has sent its hello.
#[derive(Debug)]
pub(super) struct AwaitWelcome {
    pub(super) key: Option<SharedKey>,
    pub(super) hello: Hello,
    /// The version that the hello named.
    pub(super) ours: ProtocolVersion,
}

impl AwaitWelcome {
    pub(super) fn handle(
        self,
        header: &Header,
        welcome: &Welcome,
        out: &mut Vec<u8>,
    ) -> Result<HandshakeStep, HelloError> {
        let Self { key, hello, ours } = self;
        let theirs = peer_version(header)?;
        let expected = |side| mac(key.as_ref(), side, &hello, welcome, [ours, theirs]);
        if !bool::from(expected(Side::Accepting).ct_eq(&welcome.mac)) {
            return refuse(Refusal::Key);
        }
        let accepting = PartyInCluster { party: welcome.party, cluster: welcome.cluster };
        if let Err(mismatch) = check_same_cluster(connecting(&hello), accepting) {
            return refuse(mismatch.refusal(hello.cluster));
        }
        if !is_for(welcome.party, hello.to) {
            return refuse(Refusal::Party(welcome.party));
        }
        let proof = Proof { mac: expected(Side::Connecting) };
        append(out, Kind::Proof, hello.from, hello.to, &proof);
        let agreed = Agreed {
            peer: welcome.party,
            local: hello.from,
            cluster: welcome.cluster,
            version: theirs,
        };
        if cluster_version::is_in_question(&agreed, ours) {
            cluster_version::ask(&agreed, out);
            return Ok(HandshakeStep::Await(HandshakeState::AwaitClusterVersion(agreed)));
        }
        Ok(HandshakeStep::Open(agreed))
    }
}

/// The accepting side, after it has sent its welcome.
#[derive(Debug)]
pub(super) struct AwaitProof {
    key: Option<SharedKey>,
    hello: Hello,
    welcome: Welcome,
    /// The versions in the hello and in the welcome.
    versions: [ProtocolVersion; 2],
}

impl AwaitProof {
    pub(super) fn handle(self, proof: &Proof) -> Result<HandshakeStep, HelloError> {
        let hello = &self.hello;
        let welcome = &self.welcome;
        let versions = self.versions;
        let expected = mac(self.key.as_ref(), Side::Connecting, hello, welcome, versions);
        if !bool::from(expected.ct_eq(&proof.mac)) {
            return refuse(Refusal::Key);
        }
        Ok(HandshakeStep::Open(Agreed {
            peer: hello.from,
            local: welcome.party,
            cluster: hello.cluster,
            version: versions[0],
        }))
    }
}

/// The version in the header of a hello or welcome, unless that is too old.
fn peer_version(header: &Header) -> Result<ProtocolVersion, HelloError> {
    let version = ProtocolVersion(u16::try_from(header.correlation).unwrap_or(u16::MAX));
    planted::hook!(HELLO_ANY_VERSION => return Ok(version));
    if version < ProtocolVersion::OLDEST {
        return refuse(Refusal::OldProcess);
    }
    Ok(version)
}

fn connecting(hello: &Hello) -> PartyInCluster {
    PartyInCluster { party: hello.from, cluster: hello.cluster }
}
