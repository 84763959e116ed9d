//! Sends a master's quota *surveys*, which ask the other masters how much of a table's quota they use and
//! claim (`docs/design/quotas.md`).
//!
//! # Invariants
//! 1. At most one survey is open. It ends when each master has answered, has timed out, or is declared
//!    crashed.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_master::store::Store;
use ramkeep_rpc::outbound::{CallRules, Calls, OutboundEnd, OutboundId, OutboundRules};
use ramkeep_wire::coordinator::{ServerEntry, ServerList, ServerState};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::quota::{QuotaClaim, QuotaHolding};
use ramkeep_wire::{Micros, Party, ServerId, postcards};

const OUTBOUND: OutboundRules =
    OutboundRules { backoff: Duration::from_millis(10), max_waiting: 1 };
const CALLS: CallRules = CallRules { timeout: Duration::from_secs(1), max_in_flight: 1 };

/// A survey that waits for answers.
#[derive(Debug)]
struct OpenSurvey {
    claims: Vec<QuotaClaim>,
    awaited: BTreeSet<ServerId>,
    answers: Vec<(ServerId, Vec<QuotaHolding>)>,
}

/// The open survey, and the connections to the other masters.
#[derive(Debug)]
pub(super) struct QuotaSurveys {
    me: ServerId,
    pub(super) calls: Calls<ServerId, ()>,
    open: Option<OpenSurvey>,
}

/// The masters that can have tablets. One that is joining has none, and may be out of reach.
fn live_masters(list: &ServerList) -> impl Iterator<Item = &ServerEntry> {
    list.servers.iter().filter(|entry| entry.roles.master && entry.state == ServerState::Up)
}

impl QuotaSurveys {
    pub(super) fn new(id_space: u8, me: ServerId) -> Self {
        Self { me, calls: Calls::new(id_space, OUTBOUND, CALLS), open: None }
    }

    /// Whether [`QuotaSurveys::begin`] has work.
    pub(super) fn is_due(&self, store: &Store) -> bool {
        self.open.is_none() && store.is_quota_survey_due()
    }

    /// Sends the master's claims, if a survey is due.
    pub(super) fn begin(&mut self, now: Micros, store: &Store, list: &ServerList) {
        if !self.is_due(store) {
            return;
        }
        store.tick_quotas(now);
        let claims = store.begin_quota_survey();
        if claims.is_empty() {
            return;
        }
        let payload = postcards::encode(&claims);
        let mut awaited = BTreeSet::new();
        for ServerEntry { server, addresses, .. } in live_masters(list) {
            let to = Party::server(*server);
            let kind = Kind::QuotaSurvey;
            if *server != self.me
                && self.calls.call(now, server, addresses, to, kind, &payload, ()).is_ok()
            {
                awaited.insert(*server);
            }
        }
        let earlier = self.open.replace(OpenSurvey { claims, awaited, answers: Vec::new() });
        assert!(earlier.is_none(), "at most one survey is open");
        self.end_if_answered(store);
    }

    /// Gives up on the masters that are late or have crashed.
    pub(super) fn handle_tick(&mut self, now: Micros, store: &Store, list: &ServerList) {
        store.tick_quotas(now);
        let mut lost = Vec::from_iter(self.calls.handle_tick(now).into_iter().map(|(to, ())| to));
        if self.calls.outbound().keys().next().is_some() {
            let live = BTreeSet::from_iter(live_masters(list).map(|entry| entry.server));
            lost.extend(self.calls.outbound().keys().filter(|server| !live.contains(server)));
        }
        for server in lost {
            self.calls.forget(&server);
            self.record(store, server, Vec::new());
        }
    }

    pub(super) fn handle_received(
        &mut self,
        store: &Store,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        if let Some((from, ())) = self.calls.handle_received(connection, envelope) {
            self.record(store, from, postcards::decode(envelope.payload).unwrap_or_default());
        }
    }

    pub(super) fn handle_down(
        &mut self,
        now: Micros,
        store: &Store,
        connection: OutboundId,
        end: &OutboundEnd,
    ) {
        if let Some(ended) = self.calls.handle_down(now, connection, end) {
            self.record(store, ended.key, Vec::new());
        }
    }

    /// Takes a master's answer, which is empty if it was lost.
    fn record(&mut self, store: &Store, from: ServerId, holdings: Vec<QuotaHolding>) {
        if let Some(survey) = &mut self.open
            && survey.awaited.remove(&from)
        {
            survey.answers.push((from, holdings));
            self.end_if_answered(store);
        }
    }

    fn end_if_answered(&mut self, store: &Store) {
        if let Some(survey) = self.open.take_if(|survey| survey.awaited.is_empty()) {
            store.end_quota_survey(&survey.claims, &survey.answers);
        }
    }
}
