//! Answers the requests that are neither data operations nor replication: the coordinators' orders, probes,
//! the pulls of a move, requests for votes on transactions, the listings for a standby, quota surveys, the
//! steps of snapshots, and queries for the status, the clients, the mirror and the forecast of a stop.

use ramkeep_backup::{Backup, FrameStore};
use ramkeep_rpc::Batch;
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::{MAX_ITEMS, MAX_QUOTAS, is_within_max_jump};
use ramkeep_wire::moves::Pull;
use ramkeep_wire::order::{Order, OrderCommand, OrderReply, ServerStatus};
use ramkeep_wire::quota::{QuotaClaim, QuotaHolding};
use ramkeep_wire::snapshot::{SnapshotRefusal, SnapshotResponse};
use ramkeep_wire::standby::FollowReply;
use ramkeep_wire::transaction::Participant;
use ramkeep_wire::{Ballot, Micros, Party, ProtocolVersion, TableId, WallTime, postcards};

use super::enlisted::Enlisted;
use super::links::LinkCarrier;
use super::plane::DataPlane;
use super::resolver::votes_of;
use super::server::{ServerCore, ServerPhase};
use super::standby;

/// The form of a reply that the coordinators of this cluster version can read.
fn in_version(reply: OrderReply, version: ProtocolVersion) -> OrderReply {
    match reply {
        OrderReply::Dropped(_) if version < ProtocolVersion::V20 => OrderReply::Done,
        reply => reply,
    }
}

impl<S: FrameStore, C: LinkCarrier> ServerCore<S, C> {
    /// Answers the envelopes of [`super::CONTROL_KINDS`] in a batch, up to its output limit, and
    /// appends the replies to `out`.
    ///
    /// # Errors
    /// A refusal closes the connection.
    pub fn handle_requests(
        &mut self,
        now: Micros,
        wall: WallTime,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        while out.len() <= batch.max_output_bytes() {
            let Some(envelope) = batch.next() else { break };
            self.handle_request(now, wall, &envelope, out)?;
        }
        Ok(())
    }

    /// The server's status, once it has an id.
    #[must_use]
    pub fn status(&self) -> Option<ServerStatus> {
        match &self.phase {
            ServerPhase::Enlisted(enlisted) => Some(enlisted.status(None)),
            ServerPhase::NotStarted | ServerPhase::Joining(_) | ServerPhase::Ended(_) => None,
        }
    }

    pub(crate) fn handle_request(
        &mut self,
        now: Micros,
        wall: WallTime,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let header = &envelope.header;
        // After a loss of the coordinators, a server that restarts gets no id until they are rescued.
        if header.kind == Kind::MirrorRequest {
            let offset = postcards::decode(envelope.payload).map_err(malformed)?;
            let report = postcards::encode(&self.mirror_report(offset));
            envelope::append(out, header.reply(Kind::MirrorResponse), &report);
            return Ok(());
        }
        let leader_ballot = self.outbox.leader.conversation().peers().ballot();
        let enlisted = match &mut self.phase {
            // This process has no id yet. The sender will retry.
            ServerPhase::NotStarted | ServerPhase::Joining(_) => {
                return Err(Refusal::Party(Party::NONE));
            }
            ServerPhase::Ended(_) => return Err(Refusal::Stopping),
            ServerPhase::Enlisted(enlisted) => enlisted,
        };
        match header.kind {
            Kind::Probe => enlisted.handle_probe(now, envelope, out),
            Kind::Order => {
                let order = enlisted.read_order(leader_ballot, envelope)?;
                let reply = match (enlisted.obey(leader_ballot, order.ballot), &order.command) {
                    (Err(known), _) => OrderReply::StaleBallot(known),
                    (Ok(()), OrderCommand::Mirror(part)) => self.handle_mirror_part(part),
                    (Ok(()), OrderCommand::Checkup(checkup)) => {
                        enlisted.vitals(now, wall, checkup, &self.outbox)
                    }
                    (Ok(()), OrderCommand::ReportLoad) if let Some(plane) = &enlisted.plane => {
                        OrderReply::Load(plane.master().load(self.busy_percent))
                    }
                    (Ok(()), OrderCommand::ReserveVersions { .. }) => {
                        // The order appends to the log, and asks for a sync.
                        self.outbox.request_replication();
                        enlisted.handle_order(now, order)
                    }
                    (Ok(()), _) => enlisted.handle_order(now, order),
                };
                let version = self.outbox.leader.conversation().peers().cluster_version();
                let reply = postcards::encode(&in_version(reply, version));
                envelope::append(out, header.reply(Kind::OrderReply), &reply);
            }
            Kind::Pull => {
                enlisted.handle_pull(now, envelope, out)?;
                // A pull may have asked for a sync.
                self.outbox.request_replication();
            }
            Kind::VoteRequest => {
                enlisted.handle_vote_request(now, envelope, out)?;
                self.outbox.request_replication();
            }
            Kind::SnapshotRequest => enlisted.handle_snapshot(now, envelope, out)?,
            _ => {
                let (kind, reply) = enlisted.handle_query(now, envelope)?;
                envelope::append(out, header.reply(kind), &reply);
            }
        }
        self.finish_input(now);
        Ok(())
    }
}

impl<S: FrameStore, C: LinkCarrier> Enlisted<S, C> {
    /// Answers a request that needs nothing but its reply, with the kind and the payload of that.
    fn handle_query(
        &mut self,
        now: Micros,
        envelope: &Envelope<'_>,
    ) -> Result<(Kind, Vec<u8>), Refusal> {
        use postcards::encode;
        Ok(match envelope.header.kind {
            Kind::StatusRequest => {
                let table = postcards::decode(envelope.payload).ok();
                (Kind::StatusResponse, encode(&self.status(table)))
            }
            Kind::InspectRequest => {
                let request = postcards::decode(envelope.payload).map_err(malformed)?;
                let response = DataPlane::inspect(self.plane.as_deref(), now, request);
                (Kind::InspectResponse, encode(&response))
            }
            Kind::StopForecastRequest => {
                let anew = postcards::decode(envelope.payload).map_err(malformed)?;
                (Kind::StopForecastResponse, encode(&self.forecast_stop(now, anew)))
            }
            Kind::Follow => (Kind::FollowReply, encode(&self.handle_listing(now, envelope)?)),
            Kind::QuotaSurvey => {
                (Kind::QuotaSurveyReply, encode(&self.handle_quota_survey(envelope)?))
            }
            other => return Err(Refusal::Malformed(format!("{other} is not a control request"))),
        })
    }

    /// Decodes and checks an order. Changes of the server list become the whole list.
    fn read_order(&self, leader_ballot: Ballot, envelope: &Envelope<'_>) -> Result<Order, Refusal> {
        let mut order: Order = postcards::decode(envelope.payload).map_err(malformed)?;
        if let OrderCommand::ChangeServers(changes) = &order.command
            && let Some(list) = changes.applied_to(&self.list)
        {
            order.command = OrderCommand::UpdateServers(list);
        }
        self.check_order(leader_ballot, &order)?;
        Ok(order)
    }

    /// Refuses an impossibly high ballot or list version, which would lock out every real leader.
    fn check_order(&self, leader_ballot: Ballot, order: &Order) -> Result<(), Refusal> {
        let known = self.ballot.max(leader_ballot).round;
        let is_list_in_reach = match &order.command {
            OrderCommand::UpdateServers(list) => {
                is_within_max_jump(self.list.version.0, list.version.0)
            }
            _ => true,
        };
        if is_within_max_jump(known, order.ballot.round) && is_list_in_reach {
            return Ok(());
        }
        let why = "the order's ballot or list version is impossibly high";
        Err(Refusal::Malformed(why.into()))
    }

    /// Adopts the ballot of an order, or returns a higher one that is known. `leader_ballot` is the
    /// ballot of the leader that answered last.
    fn obey(&mut self, leader_ballot: Ballot, ballot: Ballot) -> Result<(), Ballot> {
        self.ballot = self.ballot.max(leader_ballot);
        let is_stale = ballot < self.ballot;
        planted::hook!(OBEY_OLD_BALLOTS => let is_stale = false);
        if is_stale {
            return Err(self.ballot);
        }
        self.ballot = self.ballot.max(ballot);
        Ok(())
    }

    fn handle_order(&mut self, now: Micros, order: Order) -> OrderReply {
        self.idle_until = None;
        if let OrderCommand::UpdateServers(list) = &order.command {
            // The reply tells the leader that the backup has fenced the crashed masters (rule `fence-before-listing`).
            self.take_list(list);
        }
        let Some(plane) = &self.plane else {
            return without_a_master(&order.command);
        };
        // Before the order, so that no call from before the range left runs on it
        // (rule `regain-closes-old-connections`).
        if plane.master().regains(&order.command) {
            plane.master().store().outdate_sessions(now);
        }
        plane.master().handle_order(order)
    }

    fn handle_pull(
        &self,
        now: Micros,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let pull = postcards::decode::<Pull>(envelope.payload).map_err(malformed)?;
        let (Some(plane), Some(from)) = (&self.plane, envelope.header.from.as_server()) else {
            return Err(Refusal::Malformed("only masters move tablets".into()));
        };
        let start = envelope::begin(out, envelope.header.reply(Kind::PullReply));
        plane.master().handle_pull(now, from, &pull, out);
        envelope::seal(out, start);
        Ok(())
    }

    fn handle_vote_request(
        &mut self,
        now: Micros,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let asked = postcards::decode::<Vec<Participant>>(envelope.payload).ok();
        let (Some(plane), Some(asked)) = (&self.plane, asked.filter(|all| all.len() <= MAX_ITEMS))
        else {
            let why = format!("only masters vote, for at most {MAX_ITEMS} keys at a time");
            return Err(Refusal::Malformed(why));
        };
        // Resume regular ticks, which renew an idle lease.
        self.idle_until = None;
        let votes = postcards::encode(&votes_of(plane.master(), now, &asked));
        envelope::append(out, envelope.header.reply(Kind::VoteResponse), &votes);
        Ok(())
    }

    fn handle_listing(&self, now: Micros, envelope: &Envelope<'_>) -> Result<FollowReply, Refusal> {
        let listing = postcards::decode(envelope.payload).map_err(malformed)?;
        let Some(from) = envelope.header.from.as_server() else {
            return Err(Refusal::Malformed("only masters have standbys".into()));
        };
        Ok(match (&self.plane, &self.backup, self.standby_from) {
            (Some(plane), Some(backup), Some(_)) => {
                standby::answer_listing(now, plane.master(), backup, from, listing)
            }
            (_, _, None) => FollowReply::Refused("it has --standby-from never".into()),
            _ => FollowReply::Refused("it lacks a master or a backup".into()),
        })
    }

    fn handle_quota_survey(&self, envelope: &Envelope<'_>) -> Result<Vec<QuotaHolding>, Refusal> {
        let claims = postcards::decode::<Vec<QuotaClaim>>(envelope.payload).ok();
        let claims = claims.filter(|all| all.len() <= MAX_QUOTAS);
        let from = envelope.header.from.as_server();
        let (Some(plane), Some(from), Some(claims)) = (&self.plane, from, claims) else {
            let why = format!("only masters survey quotas, at most {MAX_QUOTAS} at a time");
            return Err(Refusal::Malformed(why));
        };
        Ok(plane.master().store().answer_quota_survey(from, &claims))
    }

    fn handle_snapshot(
        &mut self,
        now: Micros,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let request = postcards::decode(envelope.payload).map_err(malformed)?;
        // Resume regular ticks, which end an overdue pause and renew an idle lease.
        self.idle_until = None;
        let start = envelope::begin(out, envelope.header.reply(Kind::SnapshotResponse));
        match &self.plane {
            Some(plane) => plane.master().handle_snapshot(now, &request, out),
            None => {
                let refusal = SnapshotResponse::Refused(SnapshotRefusal::NoMaster);
                out.extend(postcards::encode(&refusal));
            }
        }
        envelope::seal(out, start);
        Ok(())
    }

    fn status(&self, table: Option<TableId>) -> ServerStatus {
        let master = self.plane.as_ref().map(|plane| plane.master());
        ServerStatus {
            server: self.me,
            list: self.list.version,
            master: master.map(|master| master.stats()),
            backup: self.backup.as_ref().map(|backup| Backup::stats(&backup.lock())),
            tablets: master.map_or(0, |master| master.tablets()),
            table_bytes: master.zip(table).map(|(master, table)| master.store().table_bytes(table)),
        }
    }
}

fn without_a_master(command: &OrderCommand) -> OrderReply {
    match command {
        OrderCommand::Probe
        | OrderCommand::DropTables(_)
        | OrderCommand::DiscardTables(_)
        | OrderCommand::UpdateServers(_) => OrderReply::Done,
        OrderCommand::TakeTablets(_)
        | OrderCommand::TakeRecovered(_)
        | OrderCommand::CloseTablets { .. }
        | OrderCommand::ReserveVersions { .. }
        | OrderCommand::Move(_)
        | OrderCommand::Offer { .. }
        | OrderCommand::OfferHot { .. }
        | OrderCommand::Unused1
        | OrderCommand::LimitGrowth(_)
        | OrderCommand::ReportLoad
        | OrderCommand::CountCopies
        | OrderCommand::Absorb(_)
        | OrderCommand::Merge(_)
        | OrderCommand::Unused2
        | OrderCommand::Unused3
        | OrderCommand::Unused4
        | OrderCommand::WeighMemory(_)
        | OrderCommand::OfferExcept { .. }
        | OrderCommand::OfferAdopted
        | OrderCommand::Mirror(_)
        | OrderCommand::Checkup(_)
        | OrderCommand::ChangeServers(_) => OrderReply::NotReady,
        OrderCommand::Recover(_)
        | OrderCommand::RecoverEstimated(..)
        | OrderCommand::TakeOver(..)
        | OrderCommand::RecoverWith(..) => {
            OrderReply::CannotRecover("this server has no master".into())
        }
    }
}

fn malformed(error: impl std::fmt::Display) -> Refusal {
    Refusal::Malformed(error.to_string())
}
