//! One visit of a stranger, from its connect to its end.

use std::time::Duration;

use ramkeep_rpc::{Handshake, HelloError, Proved};
use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party};

use super::behaviour::{Behaviour, StrangerConfig};
use crate::context::{Context, delivered};
use crate::network::ConnectionId;

/// The longest visit. It exceeds the time after which a peer drops a silent connection.
const STAY: Duration = Duration::from_secs(5);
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
pub(super) enum Heard {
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

/// A visit.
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
            until: context.now + STAY,
            stage: VisitPhase::Connecting,
        }
    }

    /// The connection is there.
    pub(super) fn enter(&mut self, context: &mut Context<'_>, config: &StrangerConfig) -> Heard {
        let to = match config.behaviour {
            Behaviour::ForAnother(to) => to,
            Behaviour::NoHello => {
                self.ask(context, Party::NONE, Party::NONE, &HARMLESS, &[]);
                return Heard::Nothing;
            }
            Behaviour::Silent => {
                self.stage = VisitPhase::Said;
                return Heard::Nothing;
            }
            _ => Party::NONE,
        };
        let nonce = context.rng.bytes();
        let mut out = Vec::new();
        let proved = Proved::Trusted;
        let handshake = Handshake::connect(&config.identity, proved, to, nonce, &mut out);
        self.stage = VisitPhase::Handshaking(Box::new(handshake));
        context.send(self.connection, &out);
        Heard::Nothing
    }

    /// An envelope comes.
    pub(super) fn hear(
        &mut self,
        context: &mut Context<'_>,
        config: &StrangerConfig,
        bytes: &[u8],
    ) -> Heard {
        match &mut self.stage {
            VisitPhase::Connecting => Heard::Wrong("spoken to before it said anything".to_owned()),
            VisitPhase::Handshaking(handshake) => {
                let mut out = Vec::new();
                let outcome = handshake.handle(bytes, &mut out);
                context.send(self.connection, &out);
                match outcome {
                    Ok(None) => Heard::Nothing,
                    Ok(Some(opened)) => self.let_in(context, config, opened.local, opened.peer),
                    Err(error) => refused(&error),
                }
            }
            VisitPhase::Said => match delivered(bytes).header.kind {
                Kind::Refusal => Heard::Closed,
                kind => Heard::Wrong(format!("answered with {kind:?}")),
            },
        }
    }

    fn let_in(
        &mut self,
        context: &mut Context<'_>,
        config: &StrangerConfig,
        local: Party,
        peer: Party,
    ) -> Heard {
        match config.behaviour {
            // A process that does not know its cluster or id yet cannot recognize a stranger.
            Behaviour::Hello => return Heard::LetIn,
            Behaviour::ForAnother(to) if peer == to => return Heard::LetIn,
            Behaviour::ForAnother(_) => {
                return Heard::Wrong(format!("let in by {peer:?}, which was not addressed"));
            }
            Behaviour::AsAnother(other) => self.ask(context, peer, other, &HARMLESS, &[]),
            Behaviour::ToAnother(other) => self.ask(context, other, local, &HARMLESS, &[]),
            Behaviour::WrongKinds => self.ask(context, peer, local, &WRONG_KINDS, &[]),
            Behaviour::Garbage => self.ask(context, peer, local, &REQUESTS, &GARBAGE),
            Behaviour::NoHello | Behaviour::Silent => unreachable!("it says no hello"),
        }
        Heard::Nothing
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

/// Judges a failed handshake. The peer must be the side that refuses.
fn refused(error: &HelloError) -> Heard {
    match error {
        HelloError::Refused(_) => Heard::Closed,
        HelloError::Refuse(Refusal::Cluster(_)) => {
            Heard::Wrong("welcomed as one of another cluster".to_owned())
        }
        HelloError::Refuse(Refusal::Party(party)) => {
            Heard::Wrong(format!("welcomed by {party:?}, which was not addressed"))
        }
        // The accepting side cannot know yet that the keys differ.
        HelloError::Refuse(Refusal::Key) => Heard::Closed,
        error => Heard::Wrong(format!("expected a welcome after the hello: {error}")),
    }
}
