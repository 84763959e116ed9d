//! One visit of a stranger, from its connect to its end.

use std::time::Duration;

use ramkeep_rpc::{Handshake, HelloError, PeerPrincipal};
use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party};

use super::behaviour::{Behaviour, StrangerConfig};
use crate::context::{Context, delivered};
use crate::network::ConnectionId;

/// The longest visit. It exceeds the time after which a peer drops a silent connection.
const MAX_VISIT_DURATION: Duration = Duration::from_secs(5);
/// A payload that is malformed for every kind.
const GARBAGE: [u8; 40] = [0xff; 40];
/// The kinds that are sent with a malformed payload.
const REQUESTS: [Kind; 5] = [
    Kind::DataRequest,
    Kind::Replicate,
    Kind::BackupRequest,
    Kind::CoordinatorRequest,
    Kind::Order,
];
/// Valid requests, sent with a false party or without a hello. A peer that misses that would
/// answer.
const HARMLESS: [Kind; 2] = [Kind::Probe, Kind::StatusRequest];
/// Kinds that are not requests.
const WRONG_KINDS: [Kind; 9] = [
    Kind::Hello,
    Kind::Welcome,
    Kind::Proof,
    Kind::DataResponse,
    Kind::ReplicateAck,
    Kind::BackupResponse,
    Kind::CoordinatorResponse,
    Kind::OrderReply,
    Kind::ProbeReply,
];

/// The effect of a network event on a visit.
pub(super) enum VisitEffect {
    /// It goes on.
    Nothing,
    /// The peer ended the visit, as it should.
    Closed,
    /// The stranger was let in, and wants nothing more.
    LetIn,
    /// There was no connection.
    NotReached,
    /// The peer broke a rule.
    Wrong(String),
}

#[derive(Debug)]
enum VisitPhase {
    Connecting,
    Handshaking(Box<Handshake>),
    /// The stranger has misbehaved and waits for the reaction.
    Said,
}

#[derive(Debug)]
pub(super) struct Visit {
    pub(super) connection: ConnectionId,
    pub(super) address: String,
    pub(super) until: Micros,
    stage: VisitPhase,
}

impl Visit {
    pub(super) fn begin(context: &mut Context<'_>, address: String) -> Self {
        Self {
            connection: context.connect(&address),
            address,
            until: context.now + MAX_VISIT_DURATION,
            stage: VisitPhase::Connecting,
        }
    }

    /// The connection is there.
    pub(super) fn enter(
        &mut self,
        context: &mut Context<'_>,
        config: &StrangerConfig,
    ) -> VisitEffect {
        let to = match config.behaviour {
            Behaviour::ForAnother(to) => to,
            Behaviour::NoHello => {
                self.ask(context, Party::NONE, Party::NONE, &HARMLESS, &[]);
                return VisitEffect::Nothing;
            }
            Behaviour::Silent => {
                self.stage = VisitPhase::Said;
                return VisitEffect::Nothing;
            }
            _ => Party::NONE,
        };
        let nonce = context.rng.bytes();
        let mut out = Vec::new();
        let proved = PeerPrincipal::Trusted;
        let handshake = Handshake::connect(&config.identity, proved, to, nonce, &mut out);
        self.stage = VisitPhase::Handshaking(Box::new(handshake));
        context.send(self.connection, &out);
        VisitEffect::Nothing
    }

    /// An envelope comes.
    pub(super) fn handle_envelope(
        &mut self,
        context: &mut Context<'_>,
        config: &StrangerConfig,
        bytes: &[u8],
    ) -> VisitEffect {
        match &mut self.stage {
            VisitPhase::Connecting => {
                VisitEffect::Wrong("spoken to before it said anything".to_owned())
            }
            VisitPhase::Handshaking(handshake) => {
                let mut out = Vec::new();
                let outcome = handshake.handle(bytes, &mut out);
                context.send(self.connection, &out);
                match outcome {
                    Ok(None) => VisitEffect::Nothing,
                    Ok(Some(opened)) => self.let_in(context, config, opened.local, opened.peer),
                    Err(error) => refused(&error),
                }
            }
            VisitPhase::Said => match delivered(bytes).header {
                Header { kind: Kind::Refusal, .. } => VisitEffect::Closed,
                // The handshake has asked for the cluster version. A stranger's own request has the correlation 1.
                Header { kind: Kind::CoordinatorResponse, correlation: 0, .. } => {
                    VisitEffect::Nothing
                }
                Header { kind, .. } => VisitEffect::Wrong(format!("answered with {kind:?}")),
            },
        }
    }

    fn let_in(
        &mut self,
        context: &mut Context<'_>,
        config: &StrangerConfig,
        local: Party,
        peer: Party,
    ) -> VisitEffect {
        match config.behaviour {
            // A process that does not know its cluster or id yet cannot recognize a stranger.
            Behaviour::Hello => return VisitEffect::LetIn,
            Behaviour::ForAnother(to) if peer == to => return VisitEffect::LetIn,
            Behaviour::ForAnother(_) => {
                return VisitEffect::Wrong(format!("let in by {peer:?}, which was not addressed"));
            }
            Behaviour::AsAnother(other) => self.ask(context, peer, other, &HARMLESS, &[]),
            Behaviour::ToAnother(other) => self.ask(context, other, local, &HARMLESS, &[]),
            Behaviour::WrongKinds => self.ask(context, peer, local, &WRONG_KINDS, &[]),
            Behaviour::Garbage => self.ask(context, peer, local, &REQUESTS, &GARBAGE),
            Behaviour::NoHello | Behaviour::Silent => unreachable!("it says no hello"),
        }
        VisitEffect::Nothing
    }

    /// Sends one envelope that is to be refused.
    fn ask(
        &mut self,
        context: &mut Context<'_>,
        to: Party,
        from: Party,
        kinds: &[Kind],
        payload: &[u8],
    ) {
        let kind = *context.rng.choose(kinds);
        context.send_payload(self.connection, Header::new(kind, 1, to, from), payload);
        self.stage = VisitPhase::Said;
    }
}

/// Checks a failed handshake. The peer must be the side that refuses.
fn refused(error: &HelloError) -> VisitEffect {
    match error {
        HelloError::Refused(_) => VisitEffect::Closed,
        HelloError::Refuse(Refusal::Cluster(_)) => {
            VisitEffect::Wrong("welcomed as one of another cluster".to_owned())
        }
        HelloError::Refuse(Refusal::Party(party)) => {
            VisitEffect::Wrong(format!("welcomed by {party:?}, which was not addressed"))
        }
        // The accepting side cannot know yet that the keys differ.
        HelloError::Refuse(Refusal::Key) => VisitEffect::Closed,
        error => VisitEffect::Wrong(format!("expected a welcome after the hello: {error}")),
    }
}
