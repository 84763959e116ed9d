//! Fetches replicas from backups, for recovery and scrubbing. Fetches use their own connections, so that
//! replication does not wait behind them.
//!
//! # Invariants
//! 1. Every request of a recovery or of scrubbing gets exactly one answer, which is `None` if the request was
//!    lost.
//! 2. If a peer is silent for too long, its connection is closed and all requests on it are lost.
//! 3. Requests to this server's own backup are direct calls. Only a few run in each tick, so that other work
//!    does not wait long.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_backup::{Backup, FrameStore};
use ramkeep_master::core::{Master, ScrubRequest};
use ramkeep_master::recovery::gather::MAX_BACKUP_REQUESTS;
use ramkeep_master::recovery::{FetchId, FetchRequest, MAX_RECOVERIES};
use ramkeep_rpc::outbound::{CallRules, Calls, OutboundEnd, OutboundId, OutboundRules};
use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::{Micros, Party, ServerId, postcards};

use super::adaptive_timeout::{AdaptiveTimeout, MAX_RESPONSE_TIMEOUT};

/// How long a backup on a fast link may be silent.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum requests in flight to one backup: those of all recoveries, and one of scrubbing.
const MAX_IN_FLIGHT: usize = MAX_RECOVERIES * MAX_BACKUP_REQUESTS + 1;
/// Maximum requests that the local backup answers in one tick. Each reads a quarter of a MiB.
const MAX_LOCAL_PER_TICK: usize = 4;
/// No pause before reconnecting: a recovery has its own delay before a retry.
const OUTBOUND: OutboundRules =
    OutboundRules { backoff: Duration::ZERO, max_waiting: MAX_IN_FLIGHT };
const CALLS: CallRules = CallRules { timeout: MAX_RESPONSE_TIMEOUT, max_in_flight: MAX_IN_FLIGHT };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FetchPurpose {
    Recovery(FetchId),
    Scrub,
}

/// The fetches in flight, and their connections.
#[derive(Debug)]
pub(super) struct Fetches {
    me: ServerId,
    calls: Calls<ServerId, FetchPurpose>,
    silences: BTreeMap<ServerId, AdaptiveTimeout>,
    /// Queued requests for this server's own backup.
    local: VecDeque<(FetchPurpose, BackupRequest)>,
    scrub_every: Duration,
    is_scrubbing: bool,
    /// The backup that was scrubbed last.
    scrubbed: ServerId,
}

impl Fetches {
    pub(super) fn new(id_space: u8, me: ServerId, scrub_every: Duration) -> Self {
        Self {
            me,
            calls: Calls::new(id_space, OUTBOUND, CALLS),
            silences: BTreeMap::new(),
            local: VecDeque::new(),
            scrub_every,
            is_scrubbing: false,
            scrubbed: me,
        }
    }

    pub(super) fn calls(&mut self) -> &mut Calls<ServerId, FetchPurpose> {
        &mut self.calls
    }

    /// When work is next due that cannot wait for a tick.
    pub(super) fn next_timeout(&self) -> Option<Micros> {
        (!self.local.is_empty()).then_some(Micros(0))
    }

    /// Sends the next requests of recoveries and scrubbing. Returns whether the master needs a
    /// replication pass.
    pub(super) fn handle_tick<S: FrameStore>(
        &mut self,
        now: Micros,
        master: &Master,
        backup: Option<&parking_lot::Mutex<Backup<S>>>,
    ) -> bool {
        let mut needs_pass = self.expire(now, master);
        needs_pass |= self.scrub(now, master);
        let mut left = MAX_LOCAL_PER_TICK;
        loop {
            // Each local answer can make the recovery ask for its next part.
            self.send_recovery_fetches(now, master);
            if left == 0 {
                break;
            }
            left -= 1;
            let Some((purpose, request)) = self.local.pop_front() else {
                break;
            };
            let Some(backup) = backup else {
                needs_pass |= self.report_lost(now, master, purpose);
                continue;
            };
            let mut backup = backup.lock();
            let answered = backup.handle_request(now, Party::server(self.me), request);
            let answered = (answered.response, answered.bytes);
            needs_pass |= self.answer(now, master, purpose, Some(answered));
        }
        self.close_idle_connections(master);
        needs_pass
    }

    /// Closes the connections on which a request has timed out.
    fn expire(&mut self, now: Micros, master: &Master) -> bool {
        let mut needs_pass = false;
        for (server, purpose) in self.calls.handle_tick(now) {
            needs_pass |=
                self.report_lost(now, master, purpose) | self.disconnect(now, master, server);
        }
        let overdue =
            self.silences.iter().filter(|(_, watch)| watch.is_overdue(now, SILENCE_TIMEOUT));
        for server in Vec::from_iter(overdue.map(|(server, _)| *server)) {
            needs_pass |= self.disconnect(now, master, server);
        }
        needs_pass
    }

    /// Closes a connection, and reports all its requests as lost.
    fn disconnect(&mut self, now: Micros, master: &Master, server: ServerId) -> bool {
        self.silences.remove(&server);
        let lost = self.calls.forget(&server).into_iter();
        lost.fold(false, |needs_pass, purpose| needs_pass | self.report_lost(now, master, purpose))
    }

    /// Sends the next scrub request, if it is due.
    fn scrub(&mut self, now: Micros, master: &Master) -> bool {
        if self.is_scrubbing {
            return false;
        }
        let Some(ScrubRequest { to, request }) = master.poll_paced_scrub(now, self.scrub_every)
        else {
            return false;
        };
        self.is_scrubbing = true;
        self.scrubbed = to;
        self.fetch(now, master, to, FetchPurpose::Scrub, request)
    }

    fn send_recovery_fetches(&mut self, now: Micros, master: &Master) {
        loop {
            // A `while let` would keep the recoveries locked, and a fetch that fails at once locks
            // them again.
            let fetch = master.recoveries().poll_backup_request(now);
            let Some(FetchRequest { to, id, request }) = fetch else {
                return;
            };
            self.fetch(now, master, to, FetchPurpose::Recovery(id), request);
        }
    }

    fn fetch(
        &mut self,
        now: Micros,
        master: &Master,
        to: ServerId,
        purpose: FetchPurpose,
        request: BackupRequest,
    ) -> bool {
        if to == self.me {
            self.local.push_back((purpose, request));
            return false;
        }
        let payload = postcards::encode(&request);
        let kind = Kind::BackupRequest;
        let addresses = master.addresses_of(to);
        let party = Party::server(to);
        let called = self.calls.call(now, &to, &addresses, party, kind, &payload, purpose);
        if called.is_ok() {
            self.silences.entry(to).or_default().record_request(now);
        }
        called.is_err() && self.report_lost(now, master, purpose)
    }

    /// Handles a backup's response. Returns whether the master needs a replication pass.
    pub(super) fn handle_received(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) -> bool {
        let Some((server, purpose)) = self.calls.handle_received(connection, envelope) else {
            return false;
        };
        self.silences.entry(server).or_default().record_response(now);
        match BackupResponse::read(envelope.payload) {
            Ok(read) => self.answer(now, master, purpose, Some(read)),
            Err(error) => {
                tracing::debug!(backup = %server, %error, "a backup's answer can't be read");
                self.report_lost(now, master, purpose) | self.disconnect(now, master, server)
            }
        }
    }

    /// A connection has ended, or could not be made.
    pub(super) fn handle_down(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        end: &OutboundEnd,
    ) -> bool {
        let Some(ended) = self.calls.handle_down(now, connection, end) else {
            return false;
        };
        self.silences.remove(&ended.key);
        if !ended.calls.is_empty() {
            tracing::debug!(backup = %ended.key, %end, "a backup did not answer");
        }
        let lost = ended.calls.into_iter();
        lost.fold(false, |needs_pass, purpose| needs_pass | self.report_lost(now, master, purpose))
    }

    /// Reports a request as lost.
    fn report_lost(&mut self, now: Micros, master: &Master, purpose: FetchPurpose) -> bool {
        planted::hook!(FORGET_LOST_FETCH => return false);
        self.answer(now, master, purpose, None)
    }

    fn answer(
        &mut self,
        now: Micros,
        master: &Master,
        purpose: FetchPurpose,
        read: Option<(BackupResponse, &[u8])>,
    ) -> bool {
        match purpose {
            FetchPurpose::Recovery(id) => {
                master.recoveries().handle_answer(now, id, read);
                false
            }
            FetchPurpose::Scrub => {
                assert!(self.is_scrubbing, "a request gets one answer");
                self.is_scrubbing = false;
                master.handle_scrubbed(read.as_ref())
            }
        }
    }

    /// Without a recovery only the connection that scrubbing used last is kept.
    fn close_idle_connections(&mut self, master: &Master) {
        if master.recoveries().is_idle() && self.local.is_empty() {
            let calls = &mut self.calls;
            let kept = self.scrubbed;
            let idle: Vec<ServerId> = calls.outbound().keys().copied().collect();
            for server in idle.into_iter().filter(|server| *server != kept) {
                // Open requests belong to a recovery that has ended.
                let open = calls.forget(&server);
                assert!(!open.contains(&FetchPurpose::Scrub), "a scrub request gets its answer");
                self.silences.remove(&server);
            }
        }
    }
}
