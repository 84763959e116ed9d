//! Orders and questions on their way to servers: one connection to each, made when first needed.
//!
//! # Invariants
//! 1. The core learns the outcome of every question, including its loss. Orders may be lost: the
//!    core repeats them.
//! 2. The core learns of a connection's end and its cause once, however many calls the connection carried.
//! 3. There are no connections to servers that are not living.
//! 4. A full queue drops nothing silently. The core learns when an order finds no room, and when
//!    there is room again.

use ramkeep_rpc::outbound::{CallLost, OutboundEnd, OutboundId};
use ramkeep_wire::backup::BackupResponse;
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::order::OrderReply;
use ramkeep_wire::{Micros, Party, ServerId, postcards};

use super::Desk;
use super::calls::Errand;
use crate::mutants;

impl Desk {
    pub(super) fn send(
        &mut self,
        now: Micros,
        server: ServerId,
        addresses: &[String],
        payload: &[u8],
        errand: Errand,
    ) {
        let kind = match errand {
            Errand::Order(_) => Kind::Order,
            Errand::Ask(_) => Kind::BackupRequest,
        };
        let to = Party::server(server);
        let errands = &mut self.errands;
        let Err(errand) = errands.call(now, &server, addresses, to, kind, payload, errand) else {
            return;
        };
        if let Errand::Order(command) = &errand
            && !mutants::CROWDED_ORDERS_ARE_LOST.is_planted()
        {
            self.crowded.insert(server);
            self.core.handle_no_room(now, server, command);
        }
        self.report_unanswered(now, server, &errand);
    }

    /// Tells the core that a full queue has room again.
    fn has_room(&mut self, now: Micros, server: ServerId) {
        if self.crowded.remove(&server) {
            self.core.handle_room(now, server);
        }
    }

    /// Handles a server's reply that came on a connection.
    pub fn handle_received(
        &mut self,
        now: Micros,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        let Some((server, errand)) = self.errands.handle_received(connection, envelope) else {
            return;
        };
        let taken = match &errand {
            Errand::Order(command) => {
                postcards::decode::<OrderReply>(envelope.payload).map(|reply| {
                    self.core.handle_order_reply(now, server, command, reply);
                })
            }
            Errand::Ask(token) => BackupResponse::read(envelope.payload).map(|(answer, bytes)| {
                let answer = Some((answer, bytes.to_vec()));
                self.core.handle_backup_answer(now, server, *token, answer);
            }),
        };
        if let Err(error) = taken {
            tracing::warn!(%server, %error, "unreadable reply");
            self.tell_lost(now, server, CallLost::Unclear);
            self.report_unanswered(now, server, &errand);
        }
        self.has_room(now, server);
    }

    /// Handles a connection that ended or could not connect. Returns false if it is not a connection to a
    /// server.
    pub(super) fn errands_ended(
        &mut self,
        now: Micros,
        connection: OutboundId,
        end: &OutboundEnd,
    ) -> bool {
        let Some(ended) = self.errands.handle_down(now, connection, end) else {
            return false;
        };
        tracing::debug!(server = %ended.key, %end, "no connection with a server");
        self.tell_lost(now, ended.key, ended.lost);
        for errand in ended.calls {
            self.report_unanswered(now, ended.key, &errand);
        }
        self.has_room(now, ended.key);
        true
    }

    /// Abandons the calls that timed out.
    pub(super) fn errands_late(&mut self, now: Micros) {
        for (server, errand) in self.errands.handle_tick(now) {
            tracing::debug!(%server, ?errand, "no reply");
            self.tell_lost(now, server, CallLost::Late);
            self.report_unanswered(now, server, &errand);
            self.has_room(now, server);
        }
    }

    /// Closes the connections to crashed servers. Returns false if the server list has not changed.
    pub(super) fn forget_the_dead(&mut self, now: Micros) -> bool {
        let version = self.core.state().list_version();
        if std::mem::replace(&mut self.errands_of, version) == version {
            return false;
        }
        let state = self.core.state();
        let known = self.errands.outbound().keys().copied();
        let dead: Vec<ServerId> = known.filter(|id| state.living(*id).is_err()).collect();
        for server in dead {
            self.crowded.remove(&server);
            for errand in self.errands.forget(&server) {
                self.report_unanswered(now, server, &errand);
            }
        }
        true
    }

    fn tell_lost(&mut self, now: Micros, server: ServerId, lost: CallLost) {
        let core = &mut self.core;
        match lost {
            CallLost::Nobody => core.handle_probe_failed(now, server, true),
            CallLost::Closed => core.handle_link_down(now, server),
            CallLost::Late | CallLost::Unclear => core.handle_probe_failed(now, server, false),
        }
    }

    /// Tells the core that a question will get no answer.
    fn report_unanswered(&mut self, now: Micros, server: ServerId, errand: &Errand) {
        if let Errand::Ask(token) = errand
            && !mutants::LOSE_QUESTIONS.is_planted()
        {
            self.core.handle_backup_answer(now, server, *token, None);
        }
    }
}
