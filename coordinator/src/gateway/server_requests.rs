//! Orders and queries on their way to servers: one connection to each, made when first needed.
//!
//! # Invariants
//! 1. The core learns the outcome of every query, including its loss. Orders may be lost: the
//!    core repeats them.
//! 2. The core learns of a connection's end and its cause once, however many calls the connection
//!    carried.
//! 3. There are no connections to servers that are not live.
//! 4. A full queue drops nothing silently. The core learns when an order finds the queue full, and
//!    when it has free space again.
//! 5. One order of a replay is in flight. The core polls with the whole order, which names every
//!    tablet. On a narrow link, repeats would queue up until each reply came too late to count.

use ramkeep_rpc::outbound::{CallLost, OutboundEnd, OutboundId};
use ramkeep_wire::backup::BackupResponse;
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::order::OrderReply;
use ramkeep_wire::{Micros, Party, ServerId, postcards};

use super::Gateway;
use super::calls::ServerRequest;

impl Gateway {
    pub(super) fn send(
        &mut self,
        now: Micros,
        server: ServerId,
        addresses: &[String],
        payload: &[u8],
        server_request: ServerRequest,
    ) {
        let is_repeated =
            server_request.replay().is_some_and(|attempt| !self.polled.insert((server, attempt)));
        planted::hook!(REPLAY_POLLS_PILE_UP => let is_repeated = false);
        if is_repeated {
            return;
        }
        let kind = match server_request {
            ServerRequest::Order(_) => Kind::Order,
            ServerRequest::Ask(_) => Kind::BackupRequest,
        };
        let to = Party::server(server);
        let server_requests = &mut self.server_requests;
        let Err(server_request) =
            server_requests.call(now, &server, addresses, to, kind, payload, server_request)
        else {
            return;
        };
        planted::hook!(CROWDED_ORDERS_ARE_LOST => return self.report_unanswered(now, server, &server_request));
        if let ServerRequest::Order(command) = &server_request {
            self.congested.insert(server);
            self.core.handle_queue_full(now, server, command);
        }
        self.report_unanswered(now, server, &server_request);
    }

    /// Notifies the core that a full queue has free space again.
    fn notify_queue_ready(&mut self, now: Micros, server: ServerId) {
        if self.congested.remove(&server) {
            self.core.handle_queue_ready(now, server);
        }
    }

    /// Handles a reply that came on a connection.
    pub fn handle_received(
        &mut self,
        now: Micros,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        if connection.space == super::member_paths::ID_SPACE {
            return self.paths.tests.handle_received(connection);
        }
        let Some((server, server_request)) =
            self.server_requests.handle_received(connection, envelope)
        else {
            if let Some(server) = self.server_requests.outbound().key(connection) {
                self.core.handle_late_reply(now, *server);
            }
            return;
        };
        self.end_poll(server, &server_request);
        let taken = match &server_request {
            ServerRequest::Order(command) => {
                postcards::decode::<OrderReply>(envelope.payload).map(|reply| {
                    self.core.handle_order_reply(now, server, command, reply);
                })
            }
            ServerRequest::Ask(token) => {
                BackupResponse::read(envelope.payload).map(|(answer, bytes)| {
                    let answer = Some((answer, bytes.to_vec()));
                    self.core.handle_backup_answer(now, server, *token, answer);
                })
            }
        };
        if let Err(error) = taken {
            tracing::warn!(%server, %error, "unreadable reply");
            self.report_lost(now, server, CallLost::Unclear);
            self.report_unanswered(now, server, &server_request);
        }
        self.notify_queue_ready(now, server);
    }

    /// Handles a connection that ended or could not connect. Returns false if it is not a
    /// connection to a server.
    pub(super) fn server_requests_ended(
        &mut self,
        now: Micros,
        connection: OutboundId,
        end: &OutboundEnd,
    ) -> bool {
        let Some(ended) = self.server_requests.handle_down(now, connection, end) else {
            return false;
        };
        tracing::debug!(server = %ended.key, %end, "no connection with a server");
        self.report_lost(now, ended.key, ended.lost);
        // This undoes the lost order that was just counted against the link.
        if matches!(end, OutboundEnd::Refused(Refusal::Busy)) {
            self.core.handle_busy(ended.key);
        }
        for server_request in ended.calls {
            self.report_unanswered(now, ended.key, &server_request);
        }
        self.notify_queue_ready(now, ended.key);
        true
    }

    /// Abandons the calls that timed out.
    pub(super) fn expire_server_requests(&mut self, now: Micros) {
        for (server, server_request) in self.server_requests.handle_tick(now) {
            tracing::debug!(%server, ?server_request, "no reply");
            self.report_lost(now, server, CallLost::Late);
            self.report_unanswered(now, server, &server_request);
            self.notify_queue_ready(now, server);
        }
    }

    /// Closes the connections to crashed servers. Returns false if the server list has not changed.
    pub(super) fn disconnect_crashed(&mut self, now: Micros) -> bool {
        let version = self.core.state().list_version();
        if std::mem::replace(&mut self.pruned_at, version) == version {
            return false;
        }
        let state = self.core.state();
        let known = self.server_requests.outbound().keys().copied();
        let dead: Vec<ServerId> = known.filter(|id| state.live_server(*id).is_err()).collect();
        for server in dead {
            self.congested.remove(&server);
            for server_request in self.server_requests.forget(&server) {
                self.report_unanswered(now, server, &server_request);
            }
        }
        true
    }

    fn report_lost(&mut self, now: Micros, server: ServerId, lost: CallLost) {
        let core = &mut self.core;
        match lost {
            CallLost::Nobody => core.handle_probe_failed(now, server, true),
            CallLost::Closed => core.handle_link_down(now, server),
            CallLost::Late | CallLost::Unclear => core.handle_probe_failed(now, server, false),
        }
    }

    /// Lets the next order of a replay leave, if this call was one.
    fn end_poll(&mut self, server: ServerId, server_request: &ServerRequest) {
        if let Some(attempt) = server_request.replay() {
            self.polled.remove(&(server, attempt));
        }
    }

    /// Ends a call that will get no answer, and tells the core if it was a query.
    fn report_unanswered(&mut self, now: Micros, server: ServerId, server_request: &ServerRequest) {
        self.end_poll(server, server_request);
        planted::hook!(LOSE_QUESTIONS => return);
        if let ServerRequest::Ask(token) = server_request {
            self.core.handle_backup_answer(now, server, *token, None);
        }
    }
}
