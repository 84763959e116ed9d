//! Incoming connections (sessions) and their unanswered requests.
//!
//! # Invariants
//! 1. A reply goes to the session that asked, with the correlation of its request, or nowhere.
//! 2. A leader's answer lists the coordinators, unless the session has that list already. When the
//!    list changes, every session that had a list gets the new one, even an idle session
//!    (rule `announce-coordinators`).
//! 3. At most [`MAX_UNANSWERED`] requests of one session wait for their answer.
//! 4. A session gets nothing that is newer than its version (rule `send-only-known-messages`). It gets the cluster
//!    version before any answer that is given under it.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_rpc::PeerPrincipal;
use ramkeep_wire::coordinator::{Answer, GroupFacts, Refused, Response};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::limits::{MAX_ACCESS_BYTES, MAX_PAYLOAD, MAX_UNSENT};
use ramkeep_wire::{Ballot, ClusterId, Party, ProtocolVersion, ServerId, postcards};

use crate::limits::MAX_LIST_BYTES;

/// Maximum number of unanswered requests of one session. Further requests stay unread.
pub const MAX_UNANSWERED: usize = 48;

// The largest answers that are not given at once carry the server list.
const _: () =
    assert!(MAX_UNANSWERED * (MAX_LIST_BYTES + MAX_ACCESS_BYTES + 1_024) <= 3 * MAX_UNSENT);

/// The correlation of unsolicited messages. No request has it.
const UNSOLICITED: u64 = u64::MAX;

/// Identifies an incoming connection. Ids grow and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

/// One connection.
#[derive(Debug)]
struct CallerSession {
    /// The party that the hello named.
    party: Party,
    /// The authenticated identity.
    proved: PeerPrincipal,
    /// The cluster that the hello named.
    cluster: ClusterId,
    /// The newest version that the hello named.
    version: ProtocolVersion,
    /// The server at the other end, from its hello or its heartbeats.
    server: Option<ServerId>,
    unanswered: usize,
    /// The header for unsolicited messages, once the session has made a request.
    unsolicited: Option<Header>,
    /// The group facts that were sent last.
    announced: Option<GroupFacts>,
}

impl CallerSession {
    /// The envelope of an unsolicited message.
    fn envelope(&self, response: &Response) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        envelope::append(&mut bytes, self.unsolicited?, &postcards::encode(response));
        Some(bytes)
    }
}

/// A request without an answer yet.
#[derive(Debug)]
struct UnansweredRequest {
    by: SessionId,
    /// The header for the answer.
    header: Header,
}

/// All sessions and their unanswered requests.
#[derive(Debug, Default)]
pub(super) struct Callers {
    sessions: BTreeMap<SessionId, CallerSession>,
    /// The unanswered requests, by token.
    pending: BTreeMap<u64, UnansweredRequest>,
    last: u64,
    /// The cluster version that is announced to sessions.
    version: ProtocolVersion,
    /// The sessions that have not received that version.
    outdated: BTreeSet<SessionId>,
}

impl Callers {
    pub(super) fn open(
        &mut self,
        id: SessionId,
        party: Party,
        proved: PeerPrincipal,
        cluster: ClusterId,
        version: ProtocolVersion,
    ) {
        let session = CallerSession {
            party,
            proved,
            cluster,
            version,
            unsolicited: None,
            server: party.as_server(),
            unanswered: 0,
            announced: None,
        };
        self.sessions.insert(id, session);
    }

    /// Closes a session. Returns the server at its other end, if any.
    pub(super) fn close(&mut self, id: SessionId) -> Option<ServerId> {
        let session = self.sessions.remove(&id)?;
        self.pending.retain(|_, pending| pending.by != id);
        session.server
    }

    pub(super) fn party(&self, id: SessionId) -> Option<Party> {
        self.sessions.get(&id).map(|session| session.party)
    }

    pub(super) fn proved(&self, id: SessionId) -> Option<&PeerPrincipal> {
        self.sessions.get(&id).map(|session| &session.proved)
    }

    pub(super) fn cluster(&self, id: SessionId) -> Option<ClusterId> {
        self.sessions.get(&id).map(|session| session.cluster)
    }

    pub(super) fn version(&self, id: SessionId) -> ProtocolVersion {
        let session = self.sessions.get(&id);
        session.map(|session| session.version).unwrap_or_default()
    }

    pub(super) fn unanswered(&self, id: SessionId) -> usize {
        self.sessions.get(&id).map_or(0, |session| session.unanswered)
    }

    /// Records the server at the other end of a session.
    pub(super) fn set_server(&mut self, id: SessionId, server: ServerId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.server = Some(server);
        }
    }

    /// Registers a request and returns its token. `None`: the session is closed.
    pub(super) fn ask(&mut self, by: SessionId, request: &Header) -> Option<u64> {
        let session = self.sessions.get_mut(&by)?;
        session.unanswered += 1;
        self.last += 1;
        let header = request.reply(Kind::CoordinatorResponse);
        let unsolicited = Header { correlation: UNSOLICITED, ..header };
        if session.unsolicited.replace(unsolicited).is_none() {
            self.outdated.insert(by);
        }
        self.pending.insert(self.last, UnansweredRequest { by, header });
        Some(self.last)
    }

    /// Returns an answer's session and envelope, if the session is still open. `payload` has no
    /// group facts; the leader's `facts` are added unless the session has them.
    pub(super) fn reply(
        &mut self,
        token: u64,
        payload: &[u8],
        facts: Option<GroupFacts>,
    ) -> Option<(SessionId, Vec<u8>)> {
        let UnansweredRequest { mut by, header } = self.pending.remove(&token)?;
        planted::hook!(ANSWER_THE_NEWEST => by = *self.sessions.last_key_value()?.0);
        let session = self.sessions.get_mut(&by)?;
        session.unanswered = session.unanswered.saturating_sub(1);
        let announced = session.announced.as_ref();
        let outdated = facts.filter(|facts| announced != Some(facts));
        planted::hook!(HIDE_THE_GROUP => let outdated = None);
        let with_group = outdated.map(|facts| (Response::with_group(payload, &facts), facts));
        let mut payload = payload;
        // If the facts do not fit into this envelope, they go with a later answer.
        if let Some((announced, facts)) = &with_group
            && announced.len() <= MAX_PAYLOAD
        {
            session.announced = Some(facts.clone());
            payload = announced;
        }
        let mut bytes = Vec::with_capacity(envelope::HEADER_LEN + payload.len());
        envelope::append(&mut bytes, header, payload);
        Some((by, bytes))
    }

    /// Returns an update for the next session whose group facts are outdated, if any.
    pub(super) fn next_group_update(
        &mut self,
        ballot: Ballot,
        facts: &GroupFacts,
    ) -> Option<(SessionId, Vec<u8>)> {
        let mut sessions = self.sessions.iter_mut();
        let behind = |session: &CallerSession| matches!(&session.announced, Some(announced) if announced != facts);
        let (id, session) = sessions.find(|(_, session)| behind(session))?;
        session.announced = Some(facts.clone());
        let mut response = Response::new(ballot, Answer::Noted);
        response.group = Some(facts.clone());
        Some((*id, session.envelope(&response)?))
    }

    /// Returns the cluster version for the next session that lacks it, if any.
    pub(super) fn next_version_update(
        &mut self,
        ballot: Ballot,
        version: ProtocolVersion,
    ) -> Option<(SessionId, Vec<u8>)> {
        if std::mem::replace(&mut self.version, version) < version {
            self.outdated = self.sessions.keys().copied().collect();
        }
        let response = Response::new(ballot, Answer::ClusterVersion(version));
        let mut outdated = std::iter::from_fn(|| self.outdated.pop_first());
        outdated.find_map(|id| {
            let session = self.sessions.get(&id)?;
            Some((id, session.envelope(&response)?))
        })
    }
}

/// Encodes the answer, or a refusal if the answer is too large for an envelope.
pub(super) fn encode(response: &Response) -> Vec<u8> {
    let payload = postcards::encode(response);
    if payload.len() <= MAX_PAYLOAD {
        return payload;
    }
    postcards::encode(&Response {
        ballot: response.ballot,
        answer: Answer::Refused(Refused::Limit("an answer's size".into())),
        group: response.group.clone(),
    })
}
