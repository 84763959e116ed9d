//! Holds the gateway behind a mutex, and passes its outputs to sessions, outbound connections and
//! the journal.
//!
//! # Invariants
//! 1. Outputs are carried out before the mutex is released, so they happen in order.
//! 2. The clock is read again for each output.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_rpc::{
    Batch, Identity, OutboundDriver, OutboundHandler, Peer, Wake, WorkerHandle, clock,
};
use ramkeep_wire::coordinator::Settings;
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{ClusterId, Micros, Party};
use tokio::sync::{Notify, SetOnce};

use super::error::ShellError;
use crate::gateway::{DiskJob, Gateway, GatewayOutput, SessionId};

/// Minimum time between two ticks, so that ticks never occupy the whole worker.
const MIN_TICK_GAP: Duration = Duration::from_millis(1);

/// A job for the journal thread. Jobs run in order.
pub(super) enum JournalJob {
    /// Write this durably, then tell the gateway.
    Persist(DiskJob),
    /// End the thread.
    Close,
}

/// The queue of a session's replies that its connection has not taken yet.
#[derive(Default)]
pub(super) struct ReplyQueue {
    /// Whole envelopes.
    pub(super) bytes: Vec<u8>,
    /// The gateway's count of unanswered requests.
    pub(super) unanswered: usize,
}

struct SessionEntry {
    outbox: Arc<Mutex<ReplyQueue>>,
    wake: Wake,
}

struct HubState {
    gateway: Gateway,
    sessions: BTreeMap<SessionId, SessionEntry>,
    last: u64,
    /// When the timer fires next.
    armed: Option<Micros>,
    /// When it fired last.
    ticked: Micros,
}

/// The gateway with its sockets, timer and journal queue.
pub(super) struct Hub {
    inner: Mutex<HubState>,
    /// This hub, for the tasks of outbound connections.
    me: Weak<Self>,
    driver: OutboundDriver,
    identity: Identity,
    jobs: Sender<JournalJob>,
    closing: AtomicBool,
    timer: Wake,
    /// Signals that the check of the old address may have ended.
    address_checked: Condvar,
    failure: Mutex<Option<ShellError>>,
    failed: Notify,
    /// The cluster's settings, once they are known.
    pub(super) settings: Arc<SetOnce<Settings>>,
}

impl Hub {
    pub(super) fn new(
        gateway: Gateway,
        identity: Identity,
        worker: &WorkerHandle,
    ) -> (Arc<Self>, Receiver<JournalJob>) {
        let (sender, jobs) = mpsc::channel();
        let hub = Arc::new_cyclic(|me| Self {
            inner: Mutex::new(HubState {
                gateway,
                sessions: BTreeMap::new(),
                last: 0,
                armed: None,
                ticked: Micros(0),
            }),
            me: me.clone(),
            driver: OutboundDriver::on_worker(identity.clone(), worker),
            identity,
            jobs: sender,
            closing: AtomicBool::new(false),
            timer: Wake::new(),
            address_checked: Condvar::new(),
            failure: Mutex::new(None),
            failed: Notify::new(),
            settings: Arc::default(),
        });
        (hub, jobs)
    }

    /// Gives the gateway an input, and carries out what follows.
    pub(super) fn input<T>(&self, input: impl FnOnce(&mut Gateway, Micros) -> T) -> T {
        let mut inner = self.inner.lock();
        let given = input(&mut inner.gateway, clock::now());
        self.drain_outputs(&mut inner);
        given
    }

    /// Carries out the gateway's initial outputs.
    pub(super) fn begin(&self) {
        self.input(|_, _| ());
    }

    /// Blocks until the check of this coordinator's old address ends or times out.
    ///
    /// # Errors
    /// When the coordinator still runs there: this process has a copy of its directory.
    pub(super) fn check_old_address(&self) -> Result<(), ShellError> {
        let mut inner = self.inner.lock();
        if !inner.gateway.is_checking_old_address() {
            return Ok(());
        }
        while inner.gateway.is_checking_old_address() {
            self.drain_outputs(&mut inner);
            let Some(due) = inner.gateway.next_timeout() else {
                break;
            };
            let late = self.address_checked.wait_for(&mut inner, due.since(clock::now()));
            // The timer does not run yet, so this thread ends the check.
            if late.timed_out() {
                inner.gateway.handle_tick(clock::now());
            }
        }
        self.drain_outputs(&mut inner);
        drop(inner);
        self.failure.lock().take().map_or(Ok(()), Err)
    }

    /// Opens a session and its reply queue.
    pub(super) fn open_session(
        &self,
        peer: &Peer,
        wake: Wake,
    ) -> (SessionId, Arc<Mutex<ReplyQueue>>) {
        let outbox = Arc::new(Mutex::new(ReplyQueue::default()));
        let mut inner = self.inner.lock();
        inner.last += 1;
        let session = SessionId(inner.last);
        let party = peer.party;
        let principal = peer.principal.clone();
        inner.gateway.open_session(session, party, principal, peer.cluster, peer.version);
        let entry = SessionEntry { outbox: outbox.clone(), wake };
        inner.sessions.insert(session, entry);
        (session, outbox)
    }

    pub(super) fn close_session(&self, session: SessionId) {
        self.inner.lock().sessions.remove(&session);
        self.input(|gateway, now| gateway.close_session(now, session));
    }

    /// Gives the gateway a session's next envelope. Returns false if no envelope was taken.
    pub(super) fn take(
        &self,
        session: SessionId,
        unsent: usize,
        batch: &mut Batch<'_>,
    ) -> Result<bool, Refusal> {
        let mut inner = self.inner.lock();
        // Backpressure: the envelope stays unread until the caller has taken its answers.
        if unsent > batch.max_output_bytes() || !inner.gateway.takes(session, unsent) {
            return Ok(false);
        }
        let Some(envelope) = batch.next() else {
            return Ok(false);
        };
        let taken = inner.gateway.handle_envelope(clock::now(), session, &envelope);
        self.drain_outputs(&mut inner);
        inner.record_unanswered(session);
        taken.map(|()| true)
    }

    fn drain_outputs(&self, inner: &mut HubState) {
        while let Some(output) = inner.gateway.poll_output(clock::now) {
            match output {
                GatewayOutput::Persist(job) => self.job(JournalJob::Persist(job)),
                GatewayOutput::Outbound(output) => {
                    if let Some(me) = self.me.upgrade() {
                        self.driver.perform(output, &me);
                    }
                }
                GatewayOutput::Reply { session, bytes } => inner.reply(session, bytes),
                GatewayOutput::SetCluster(cluster) => {
                    let _ = self.identity.join(cluster);
                    if let Some(settings) = inner.gateway.core().state().settings() {
                        let _ = self.settings.set(settings.clone());
                    }
                }
                GatewayOutput::SetServers(servers, blocked) => {
                    self.identity.set_known_servers(servers);
                    self.identity.block(blocked);
                }
                GatewayOutput::End(why) => self.record_failure(why.into()),
            }
        }
        self.address_checked.notify_all();
        let due = inner.next_tick();
        // A timer that fires too early just sets itself again, so only an earlier time wakes it.
        if due.is_some_and(|due| inner.armed.is_none_or(|armed| due < armed)) {
            self.timer.wake();
        }
    }

    /// Queues a job. If the journal thread has ended, it has reported its error already.
    fn job(&self, job: JournalJob) {
        let _ = self.jobs.send(job);
    }

    /// Records a fatal error. The gateway's later outputs are dropped.
    pub(super) fn fail(&self, error: impl Into<ShellError>) {
        self.inner.lock().gateway.end();
        self.record_failure(error.into());
    }

    fn record_failure(&self, error: ShellError) {
        *self.failure.lock() = Some(error);
        self.failed.notify_one();
    }

    /// Waits for a fatal error.
    pub(super) async fn failed(&self) -> ShellError {
        loop {
            self.failed.notified().await;
            if let Some(error) = self.failure.lock().take() {
                return error;
            }
        }
    }

    /// Ends the journal thread after its queued jobs.
    pub(super) fn close_journal(&self) {
        self.closing.store(true, Ordering::Relaxed);
        // The thread may have ended already.
        self.job(JournalJob::Close);
    }

    /// Whether the journal thread is to end.
    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Starts a timer on `worker` that ticks the gateway when it is due.
    pub(super) fn start_timer(self: Arc<Self>, worker: &WorkerHandle) {
        worker.repeat(self.timer.clone(), move || {
            let mut inner = self.inner.lock();
            let now = clock::now();
            if inner.next_tick().is_some_and(|due| due <= now) {
                // This keeps `drain_outputs` from waking the timer that is running.
                inner.armed = Some(now);
                inner.ticked = now;
                inner.gateway.handle_tick(now);
                self.drain_outputs(&mut inner);
            }
            inner.armed = inner.next_tick();
            Some(inner.armed.unwrap_or(Micros::NEVER))
        });
    }
}

impl HubState {
    fn next_tick(&self) -> Option<Micros> {
        Some(self.gateway.next_timeout()?.max(self.ticked + MIN_TICK_GAP))
    }

    fn reply(&mut self, session: SessionId, mut bytes: Vec<u8>) {
        let Some(entry) = self.sessions.get(&session) else {
            return;
        };
        let mut outbox = entry.outbox.lock();
        if outbox.bytes.is_empty() {
            outbox.bytes = bytes;
        } else {
            outbox.bytes.append(&mut bytes);
        }
        outbox.unanswered = self.gateway.unanswered(session);
        drop(outbox);
        entry.wake.wake();
    }

    fn record_unanswered(&self, session: SessionId) {
        if let Some(entry) = self.sessions.get(&session) {
            entry.outbox.lock().unanswered = self.gateway.unanswered(session);
        }
    }
}

impl OutboundHandler for Hub {
    fn up(&self, connection: OutboundId, local: Party, peer: Party, _cluster: ClusterId) {
        self.input(|gateway, _| gateway.handle_outbound_up(connection, local, peer));
    }

    fn received(&self, connection: OutboundId, envelope: &Envelope<'_>) {
        self.input(|gateway, now| gateway.handle_received(now, connection, envelope));
    }

    fn down(&self, connection: OutboundId, end: OutboundEnd) {
        self.input(|gateway, now| gateway.handle_outbound_down(now, connection, &end));
    }
}
