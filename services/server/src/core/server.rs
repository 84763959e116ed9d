//! The inputs and outputs of the server core, used by the shell and by the simulator.

use std::collections::VecDeque;
use std::sync::Arc;

use ramkeep_backup::FrameStore;
use ramkeep_coordinator_client::{Answered, CoordinatorClient, Sequencing};
use ramkeep_master::core::Master;
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_rpc::{Identity, PeerPrincipal, Wake};
use ramkeep_wire::coordinator::{Answer, ServerEntry, ServerList};
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::mirror::{MirrorPart, MirrorProgress, MirrorReport};
use ramkeep_wire::order::OrderReply;
use ramkeep_wire::stop::StopForecast;
use ramkeep_wire::{ClusterId, ListVersion, Micros, Party, ServerId};

use super::data::DataConnection;
use super::enlisted::Enlisted;
use super::interface::{
    AssumedSettings, OutboundPurpose, Outbox, RequestPurpose, ServerConfig, ServerEnd,
    ServerOutput, SharedBackup,
};
use super::joining::{self, Joining};
use super::links::LinkCarrier;
use super::mirror::{Mirror, MirrorWrite};
use super::plane::DataPlane;
use super::stopping::LastHoldings;

#[derive(Debug)]
pub(super) enum ServerPhase<S, C> {
    /// The server does not listen yet.
    NotStarted,
    /// The server is asking for an id.
    Joining(Joining),
    /// The server has an id.
    Enlisted(Box<Enlisted<S, C>>),
    /// The server has stopped. Its last state can still be inspected.
    Ended(Option<Box<Enlisted<S, C>>>),
}

/// A server. `S` stores the frames; `C` is the transport for replication.
#[derive(Debug)]
pub struct ServerCore<S, C> {
    config: ServerConfig,
    identity: Identity,
    backup: Option<SharedBackup<S>>,
    pub(super) phase: ServerPhase<S, C>,
    pub(super) outbox: Outbox,
    mirror: Mirror,
    assumed: AssumedSettings,
    /// The path of the backup's directory.
    directory: Option<String>,
    /// The resident memory of this process, in bytes.
    resident: u64,
    pub(super) busy_percent: u8,
    /// The version of the last server list that was given to `identity`.
    known: ListVersion,
    /// The foreign cluster that was last reported at the coordinators' addresses.
    reported_foreign: Option<ClusterId>,
}

impl<S: FrameStore, C: LinkCarrier> ServerCore<S, C> {
    /// A new server. If it has a backup with used frames, it belongs to the cluster of those
    /// frames.
    #[must_use]
    pub fn new(config: ServerConfig, identity: Identity, backup: Option<SharedBackup<S>>) -> Self {
        let of_frames = |backup: &SharedBackup<S>| backup.lock().cluster();
        if let Some(cluster) = backup.as_ref().and_then(of_frames) {
            identity.join(cluster);
        }
        let control = OutboundPurpose::Control as u8;
        let coordinators = config.coordinators.clone();
        let leader =
            CoordinatorClient::new(control, identity.clone(), coordinators, Sequencing::AsGiven);
        Self {
            outbox: Outbox { leader, outputs: VecDeque::new() },
            config,
            identity,
            backup,
            phase: ServerPhase::NotStarted,
            mirror: Mirror::default(),
            assumed: AssumedSettings::default(),
            directory: None,
            resident: 0,
            busy_percent: 0,
            known: ListVersion(0),
            reported_foreign: None,
        }
    }

    /// Gives a new server the contents of its mirror's file. New frames void them, because they may
    /// join any cluster.
    #[must_use]
    pub fn with_mirror(mut self, file: &[u8]) -> Self {
        if self.backup.as_ref().is_some_and(|backup| backup.lock().cluster().is_some()) {
            self.mirror = Mirror::from_file(file);
        }
        self
    }

    /// Lets a new server end before it enlists, unless its cluster has these settings.
    #[must_use]
    pub fn with_assumed(self, assumed: AssumedSettings) -> Self {
        Self { assumed, ..self }
    }

    /// Gives a new server the path of its backup's directory, which it tells the coordinators.
    #[must_use]
    pub fn with_directory(self, directory: Option<String>) -> Self {
        Self { directory, ..self }
    }

    /// The next change of the mirror's file, after [`ServerOutput::SaveMirror`]. Report its result before
    /// asking again.
    pub fn take_mirror_write(&mut self) -> Option<MirrorWrite> {
        self.mirror.take_write()
    }

    /// Reports that a change of the mirror's file is synced, or has failed.
    pub fn handle_mirror_written(&mut self, write: &MirrorWrite, is_ok: bool) {
        self.mirror.handle_written(write, is_ok);
    }

    /// What this server tells a rescue, with the page of its mirror at `offset`. It needs no id for that.
    #[must_use]
    pub fn mirror_report(&self, offset: u64) -> MirrorReport {
        MirrorReport {
            server: self.me().or_else(|| self.backup.as_ref()?.lock().replaces()),
            list: self.list().map(|list| list.version).unwrap_or_default(),
            published: self.mirror.published(),
            logs: self.backup.as_ref().map(|backup| backup.lock().masters_of_replicas().collect()),
            bytes: self.mirror.page(offset).to_vec(),
        }
    }

    /// Takes a part of the mirror from the current leader. A server that has diverged from it ends.
    pub(super) fn handle_mirror_part(&mut self, part: &MirrorPart) -> OrderReply {
        let Ok(progress) = self.mirror.handle_part(part) else {
            if let Some(master) = self.master() {
                master.fence();
            }
            self.end(ServerEnd::Diverged);
            return OrderReply::Diverged;
        };
        if self.backup.is_none() {
            return OrderReply::Mirrored(MirrorProgress {
                saved: self.mirror.skip_file(),
                ..progress
            });
        }
        if self.mirror.is_dirty() {
            self.outbox.outputs.push_back(ServerOutput::SaveMirror);
        }
        OrderReply::Mirrored(progress)
    }

    /// Starts to enlist, with the addresses at which this process listens. The first is for
    /// clients.
    pub fn start(&mut self, now: Micros, addresses: Vec<String>) {
        assert!(matches!(self.phase, ServerPhase::NotStarted), "a server starts once");
        let backup = self.backup.as_ref().map(|backup| backup.lock());
        let name = self.identity.name();
        let published = self.mirror.published();
        let joining =
            Joining::new(&self.config, backup.as_deref(), addresses, name, published, self.assumed);
        drop(backup);
        self.phase = ServerPhase::Joining(joining);
        self.handle_tick(now);
    }

    /// Handles an outbound connection that is up. For a replication connection, `carrier` supplies
    /// the transport; without one the connection is not used.
    pub fn handle_up(
        &mut self,
        now: Micros,
        connection: OutboundId,
        local: Party,
        peer: Party,
        cluster: ClusterId,
        carrier: impl FnOnce() -> Option<C>,
    ) {
        match (OutboundPurpose::of(connection), &mut self.phase) {
            (Some(OutboundPurpose::Control), _) => {
                let leader = &mut self.outbox.leader;
                leader.handle_up(now, connection, local, peer, cluster);
            }
            (Some(purpose), ServerPhase::Enlisted(enlisted)) => {
                enlisted.handle_up(&mut self.outbox, purpose, connection, local, peer, carrier);
            }
            _ => {}
        }
        self.finish_input(now);
    }

    /// Handles an envelope from any outbound connection except [`OutboundPurpose::Links`].
    pub fn handle_received(
        &mut self,
        now: Micros,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        match (OutboundPurpose::of(connection), &mut self.phase) {
            (Some(OutboundPurpose::Control), _) => {
                self.outbox.leader.handle_received(now, connection, envelope);
            }
            (Some(purpose), ServerPhase::Enlisted(enlisted)) => {
                enlisted.handle_received(&mut self.outbox, now, purpose, connection, envelope);
            }
            _ => {}
        }
        self.finish_input(now);
    }

    /// Handles a connection that has closed, or could not be opened.
    pub fn handle_down(&mut self, now: Micros, connection: OutboundId, end: &OutboundEnd) {
        match (OutboundPurpose::of(connection), &mut self.phase) {
            (Some(OutboundPurpose::Control), _) => {
                self.outbox.leader.handle_down(now, connection, end);
            }
            (Some(purpose), ServerPhase::Enlisted(enlisted)) => {
                enlisted.handle_down(&mut self.outbox, now, purpose, connection, end);
            }
            _ => {}
        }
        self.finish_input(now);
    }

    /// Advances time. Call it at any time, and soon after a replayer has reported to its recovery.
    pub fn handle_tick(&mut self, now: Micros) {
        self.outbox.leader.handle_tick(now);
        match &mut self.phase {
            ServerPhase::Joining(joining) => joining.handle_tick(now, &mut self.outbox),
            ServerPhase::Enlisted(enlisted) => {
                enlisted.handle_tick(now, &mut self.outbox, self.resident);
            }
            ServerPhase::NotStarted | ServerPhase::Ended(_) => {}
        }
        self.report_foreign();
        self.finish_input(now);
    }

    /// Reports once that the coordinators belong to another cluster. The server never takes part in
    /// that cluster (rule `one-process-per-identity`).
    fn report_foreign(&mut self) {
        let foreign = self.outbox.leader.conversation().peers().foreign();
        if std::mem::replace(&mut self.reported_foreign, foreign) == foreign {
            return;
        }
        if let Some(theirs) = foreign {
            self.outbox
                .outputs
                .push_back(ServerOutput::Foreign { ours: self.identity.cluster(), theirs });
        }
    }

    /// Asks whether the backups keep their replicas, and hands the expired keys to the fronts.
    /// Before [`Self::begin_stop`], call this until it returns true.
    pub fn prepare_stop(&mut self, now: Micros) -> bool {
        match &mut self.phase {
            ServerPhase::Enlisted(enlisted) => enlisted.prepare_stop(now),
            ServerPhase::NotStarted | ServerPhase::Joining(_) | ServerPhase::Ended(_) => true,
        }
    }

    /// Says what a stop would do. Call it until it returns that, the first time with `anew`.
    pub fn forecast_stop(&mut self, now: Micros, anew: bool) -> Option<StopForecast> {
        match &mut self.phase {
            ServerPhase::Enlisted(enlisted) => enlisted.forecast_stop(now, anew),
            ServerPhase::NotStarted | ServerPhase::Joining(_) | ServerPhase::Ended(_) => None,
        }
    }

    /// Call this when the process stops, or after the server has ended. It fences the master. Then
    /// save the result.
    pub fn begin_stop(&mut self, now: Micros) -> Option<LastHoldings<S>> {
        match &mut self.phase {
            ServerPhase::Enlisted(enlisted) | ServerPhase::Ended(Some(enlisted)) => {
                Some(enlisted.begin_stop(now))
            }
            ServerPhase::NotStarted | ServerPhase::Joining(_) | ServerPhase::Ended(None) => None,
        }
    }

    /// Stops serving for good, and lets the cluster take over without waiting for a lease or a probe.
    /// Returns whether [`ServerOutput::Left`] or [`ServerOutput::End`] will follow.
    pub fn leave(&mut self, now: Micros) -> bool {
        match &mut self.phase {
            ServerPhase::Enlisted(enlisted) => enlisted.leave(now, &mut self.outbox),
            ServerPhase::NotStarted | ServerPhase::Joining(_) | ServerPhase::Ended(_) => false,
        }
    }

    /// Sets the resident memory that heartbeats report.
    pub fn set_resident(&mut self, bytes: u64) {
        self.resident = bytes;
    }

    /// Sets the part of the last second that the busiest worker has spent on requests.
    pub fn set_busy_percent(&mut self, percent: u8) {
        self.busy_percent = percent;
    }

    /// When [`ServerCore::handle_tick`] is next due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let own = match &self.phase {
            ServerPhase::NotStarted | ServerPhase::Ended(_) => return None,
            ServerPhase::Joining(joining) => joining.next_timeout(),
            ServerPhase::Enlisted(enlisted) => enlisted.next_timeout(),
        };
        let leader = self.outbox.leader.next_timeout();
        Some(leader.map_or(own, |leader| leader.min(own)))
    }

    /// The next action that the caller must perform.
    pub fn poll_output(&mut self) -> Option<ServerOutput> {
        if let Some(output) = self.outbox.outputs.pop_front() {
            return Some(output);
        }
        let leader = &mut self.outbox.leader;
        let connection = match &mut self.phase {
            ServerPhase::NotStarted | ServerPhase::Ended(_) => None,
            ServerPhase::Joining(_) => leader.poll_output(),
            ServerPhase::Enlisted(enlisted) => {
                leader.poll_output().or_else(|| enlisted.poll_outbound())
            }
        };
        connection.map(ServerOutput::Outbound)
    }

    /// This server's id, once it is enlisted.
    #[must_use]
    pub fn me(&self) -> Option<ServerId> {
        self.enlisted().map(|enlisted| enlisted.me)
    }

    /// The data plane, once the server is enlisted and if it has a master.
    #[must_use]
    pub fn plane(&self) -> Option<&Arc<DataPlane<C>>> {
        self.enlisted()?.plane.as_ref()
    }

    /// Opens a connection for data requests of `peer`, with its address and the time when it was
    /// accepted. `wake` is raised when held replies may be ready. `timer` is raised when a request
    /// may have moved [`ServerCore::next_timeout`].
    ///
    /// # Errors
    /// If the server has no master, has ended, or is not enlisted yet. In the last case the client
    /// retries.
    pub fn open_data(
        &self,
        peer: &PeerPrincipal,
        address: &str,
        accepted: Micros,
        wake: Wake,
        timer: Wake,
    ) -> Result<DataConnection<C>, Refusal> {
        let plane = match &self.phase {
            ServerPhase::NotStarted | ServerPhase::Joining(_) => {
                return Err(Refusal::Party(Party::NONE));
            }
            ServerPhase::Ended(_) => return Err(Refusal::Stopping),
            ServerPhase::Enlisted(enlisted) => enlisted.plane.clone(),
        };
        let why = "this server has no master, so it takes no data requests";
        let plane = plane.ok_or_else(|| Refusal::Malformed(why.into()))?;
        // Acknowledgements do not say whether they have waited for a sync, but servers are set up alike.
        let writes_await_disks =
            self.backup().is_some_and(|backup| backup.lock().syncs_each_write());
        Ok(DataConnection::new(plane, peer, address, accepted, wake, timer, writes_await_disks))
    }

    #[must_use]
    pub fn master(&self) -> Option<&Arc<Master>> {
        self.plane().map(|plane| plane.master())
    }

    #[must_use]
    pub fn backup(&self) -> Option<&SharedBackup<S>> {
        self.backup.as_ref()
    }

    /// The newest server list that this server knows.
    #[must_use]
    pub fn list(&self) -> Option<&ServerList> {
        self.enlisted().map(|enlisted| &enlisted.list)
    }

    /// The addresses of the coordinators, as their leader has named them last.
    #[must_use]
    pub fn coordinators(&self) -> &[String] {
        self.outbox.leader.conversation().peers().members()
    }

    /// Whether a request of the master, such as one to record new backups, waits for its answer.
    #[must_use]
    pub fn has_open_master_request(&self) -> bool {
        self.outbox.leader.conversation().is_sent(&RequestPurpose::Master)
    }

    fn enlisted(&self) -> Option<&Enlisted<S, C>> {
        match &self.phase {
            ServerPhase::Enlisted(enlisted) | ServerPhase::Ended(Some(enlisted)) => Some(enlisted),
            ServerPhase::NotStarted | ServerPhase::Joining(_) | ServerPhase::Ended(None) => None,
        }
    }

    /// Handles the coordinators' answers, and ends the server if it was declared crashed.
    pub(super) fn finish_input(&mut self, now: Micros) {
        while let Some(mut answered) = self.outbox.leader.poll_answered() {
            if let Ok(response) = &mut answered.outcome {
                let answer = std::mem::replace(&mut response.answer, Answer::Noted);
                let none = ServerList::default();
                response.answer = answer.with_whole_list(self.list().unwrap_or(&none));
            }
            self.dispatch_answer(now, &answered);
        }
        self.set_known_servers();
        if let ServerPhase::Enlisted(enlisted) = &self.phase
            && enlisted.is_over()
        {
            if let Some(plane) = &enlisted.plane {
                plane.master().fence();
            }
            self.end(ServerEnd::Crashed);
        }
    }

    /// Gives the names in the newest list to `identity`, which checks connections against them.
    fn set_known_servers(&mut self) {
        let ServerPhase::Enlisted(enlisted) = &self.phase else {
            return;
        };
        let list = &enlisted.list;
        if std::mem::replace(&mut self.known, list.version) != list.version {
            let named = |entry: &ServerEntry| (entry.server, entry.name.clone());
            self.identity.set_known_servers(list.servers.iter().map(named));
            self.identity.block(list.access.blocked().clone());
        }
    }

    fn dispatch_answer(&mut self, now: Micros, answered: &Answered<RequestPurpose>) {
        match &mut self.phase {
            ServerPhase::Joining(_) => self.handle_enlistment(now, answered),
            ServerPhase::Enlisted(enlisted) => {
                enlisted.handle_answered(&mut self.outbox, now, answered);
            }
            ServerPhase::NotStarted | ServerPhase::Ended(_) => {}
        }
    }

    /// Handles the answer to the enlistment.
    fn handle_enlistment(&mut self, now: Micros, answered: &Answered<RequestPurpose>) {
        let Ok(response) = &answered.outcome else {
            return;
        };
        if let ServerPhase::Joining(joining) = &mut self.phase {
            match joining.handle_status(&response.answer) {
                Ok(true) => return joining.handle_tick(now, &mut self.outbox),
                Ok(false) => {}
                Err(end) => return self.end(end),
            }
        }
        match joining::enlist(now, &self.config, self.backup.clone(), response) {
            Err(end) => self.end(end),
            Ok(mut enlisted) => {
                enlisted.directory = self.directory.take().map(|path| (path, now));
                assert!(self.me().is_none(), "a server never changes its id");
                let server = enlisted.me;
                self.identity.join(enlisted.cluster);
                self.identity.set_party(Party::server(server));
                self.phase = ServerPhase::Enlisted(Box::new(enlisted));
                let output = ServerOutput::Enlisted { server };
                self.outbox.outputs.push_back(output);
                // Reconnect, so that the connections carry the new id.
                self.outbox.leader.reconnect(now);
            }
        }
    }

    fn end(&mut self, end: ServerEnd) {
        assert!(
            self.master().is_none_or(|master| master.is_fenced()),
            "a server that ends serves nothing"
        );
        self.phase = match std::mem::replace(&mut self.phase, ServerPhase::NotStarted) {
            ServerPhase::Enlisted(enlisted) | ServerPhase::Ended(Some(enlisted)) => {
                ServerPhase::Ended(Some(enlisted))
            }
            ServerPhase::NotStarted | ServerPhase::Joining(_) | ServerPhase::Ended(None) => {
                ServerPhase::Ended(None)
            }
        };
        self.outbox.outputs.push_back(ServerOutput::End(end));
    }
}
