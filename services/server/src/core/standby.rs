//! The server's messages for standbys (`docs/design/standbys.md`).
//!
//! As a master, the server sends its standby *listings*, which name the segments to index. As a standby, it
//! answers the listings of other masters. After a takeover, it also fetches another replica of an adopted
//! segment if its own replica is damaged.
//!
//! # Invariants
//! 1. Every listing and every fetch gets exactly one answer, which is `None` if it was lost.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_backup::{Backup, FrameStore};
use ramkeep_master::core::Master;
use ramkeep_master::store::LentReplica;
use ramkeep_rpc::outbound::{CallRules, Calls, OutboundEnd, OutboundId, OutboundRules};
use ramkeep_wire::backup::BackupResponse;
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::standby::{FollowReply, Listing};
use ramkeep_wire::{Micros, Party, SegmentId, ServerId, postcards};

/// Maximum number of calls in flight: one listing and one fetch.
const MAX_IN_FLIGHT: usize = 2;
const OUTBOUND: OutboundRules =
    OutboundRules { backoff: Duration::from_millis(10), max_waiting: MAX_IN_FLIGHT };
const CALLS: CallRules =
    CallRules { timeout: Duration::from_secs(2), max_in_flight: MAX_IN_FLIGHT };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StandbyCall {
    Listing,
    Repair,
}

/// The listing and the fetch in flight, and their connections.
#[derive(Debug)]
pub(super) struct StandbyCalls {
    pub(super) calls: Calls<ServerId, StandbyCall>,
    /// The servers that got the last listing and the last fetch. Their connections are kept.
    peers: [ServerId; MAX_IN_FLIGHT],
}

impl StandbyCalls {
    pub(super) fn new(id_space: u8) -> Self {
        Self { calls: Calls::new(id_space, OUTBOUND, CALLS), peers: Default::default() }
    }

    /// Sends what is due. `standby_from` is the size at which the master wants a standby, if it may
    /// have one. This server's own `backup` answers at once.
    pub(super) fn handle_tick<S: FrameStore>(
        &mut self,
        now: Micros,
        master: &Master,
        backup: Option<&Mutex<Backup<S>>>,
        standby_from: Option<u64>,
    ) {
        for (server, call) in self.calls.handle_tick(now) {
            report_lost(now, master, server, call);
            self.disconnect(now, master, server);
        }
        if let Some((to, listing)) = standby_from.and_then(|from| master.poll_listing(now, from)) {
            self.call(now, master, to, StandbyCall::Listing, &postcards::encode(&listing));
        }
        match (master.poll_repair(now), backup) {
            (Some((to, request)), Some(backup)) if to == master.me() => {
                let mut backup = backup.lock();
                let answer = backup.handle_request(now, Party::server(to), request);
                master.handle_repair(Some(&(answer.response, answer.bytes)));
            }
            (Some((to, request)), _) => {
                self.call(now, master, to, StandbyCall::Repair, &postcards::encode(&request));
            }
            (None, _) => {}
        }
    }

    fn call(
        &mut self,
        now: Micros,
        master: &Master,
        to: ServerId,
        call: StandbyCall,
        bytes: &[u8],
    ) {
        let last = std::mem::replace(&mut self.peers[call as usize], to);
        if !self.peers.contains(&last) {
            self.disconnect(now, master, last);
        }
        let kind = match call {
            StandbyCall::Listing => Kind::Follow,
            StandbyCall::Repair => Kind::BackupRequest,
        };
        let addresses = master.addresses_of(to);
        if self.calls.call(now, &to, &addresses, Party::server(to), kind, bytes, call).is_err() {
            report_lost(now, master, to, call);
        }
    }

    fn disconnect(&mut self, now: Micros, master: &Master, server: ServerId) {
        self.calls
            .forget(&server)
            .into_iter()
            .for_each(|call| report_lost(now, master, server, call));
    }

    pub(super) fn handle_received(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        match self.calls.handle_received(connection, envelope) {
            Some((from, StandbyCall::Listing)) => {
                master.handle_follow_reply(now, from, postcards::decode(envelope.payload).ok());
            }
            Some((_, StandbyCall::Repair)) => {
                master.handle_repair(BackupResponse::read(envelope.payload).ok().as_ref());
            }
            None => {}
        }
    }

    pub(super) fn handle_down(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        end: &OutboundEnd,
    ) {
        if let Some(ended) = self.calls.handle_down(now, connection, end) {
            ended.calls.into_iter().for_each(|call| report_lost(now, master, ended.key, call));
        }
    }
}

fn report_lost(now: Micros, master: &Master, server: ServerId, call: StandbyCall) {
    match call {
        StandbyCall::Listing => master.handle_follow_reply(now, server, None),
        StandbyCall::Repair => master.handle_repair(None),
    }
}

/// Answers the listing of the master `from`: the backup lends its replicas to this server's `master`.
pub(super) fn answer_listing<S: FrameStore>(
    now: Micros,
    master: &Master,
    backup: &Mutex<Backup<S>>,
    from: ServerId,
    listing: Listing,
) -> FollowReply {
    match lend(master, backup, from, &listing) {
        Ok(lent) => master.handle_listing(now, from, listing, lent),
        Err(why) => {
            // Without `may_share`, a followed master only asks whether it shares its standby.
            if listing.may_share {
                master.stop_following(now, from);
            }
            FollowReply::Refused(why)
        }
    }
}

fn lend<S: FrameStore>(
    master: &Master,
    backup: &Mutex<Backup<S>>,
    from: ServerId,
    listing: &Listing,
) -> Result<BTreeMap<SegmentId, LentReplica>, String> {
    let wanted = master.wanted_replicas(from, listing)?;
    let mut backup = backup.lock();
    if !backup.can_lend() {
        return Err("its disk has failed, or it stops".to_owned());
    }
    let segments = listing.segments.iter().map(|segment| segment.id);
    if let Some(bytes) = backup.memory_needed_to_lend(from, segments) {
        let mebibytes = bytes.div_ceil(1 << 20);
        return Err(format!("the log does not fit its --replica-memory; {mebibytes}MiB would do"));
    }
    // A standby keeps some freed frames. During a recovery, frames are few only for a while.
    if backup.has_few_frames() && !master.awaits_recovery() {
        return Err("it has few free frames".to_owned());
    }
    let lent = wanted.into_iter().filter_map(|segment| {
        let (info, contents) = backup.lend(from, segment)?;
        Some((segment, LentReplica::new(info.certificate, contents)))
    });
    Ok(lent.collect())
}
