//! The driver of one snapshot: retries the cut until it succeeds or gives up, then copies.
//!
//! # Invariants
//! 1. Writes are paused at most [`MAX_PAUSES`] times, with [`RETRY_DELAY`] or more between two pauses.
//! 2. Every master of an attempt is notified when the attempt ends, before the last output.

use std::collections::VecDeque;
use std::time::Duration;

use ramkeep_rpc::Identity;
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{ClusterId, Micros, Party, ServerId};

use super::catalog::{self, Catalog};
use super::copying::Copying;
use super::cut::SegmentName;
use super::cutting::Cutting;
use super::error::{Obstacle, TakeError};
use super::masters::{MasterReply, Masters};
use super::options::{TakeOptions, TakeOutput, TakeReport};

/// Maximum number of attempts that pause writes.
const MAX_PAUSES: u32 = 16;
/// Minimum delay between attempts. Up to 255 ms of jitter is added, so that two snapshots that have
/// each reserved some masters do not collide again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for the masters to acknowledge the end. They also expire the snapshot themselves.
const END_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
enum TakePhase {
    /// The catalog is read before an attempt.
    Refreshing,
    Cutting(Cutting),
    /// The next attempt begins at this time.
    Backoff(Micros),
    Copying(Copying),
    /// The masters are being notified of the end, until this deadline.
    Ending(Micros, Option<TakeError>),
    Done,
}

/// Takes one snapshot. After any input the caller drains [`Taker::poll_output`], then looks at
/// [`Taker::next_timeout`]. Inputs must go on while segments are stored.
#[derive(Debug)]
pub struct Taker {
    options: TakeOptions,
    catalog: Catalog,
    masters: Masters,
    phase: TakePhase,
    attempts: u32,
    deadline: Micros,
    report: TakeReport,
    outputs: VecDeque<TakeOutput>,
}

impl Taker {
    /// Begins a snapshot of the cluster of these coordinators. The connections must be made with
    /// `identity`, or a clone of it.
    #[must_use]
    pub fn new(
        now: Micros,
        identity: Identity,
        coordinators: Vec<String>,
        options: TakeOptions,
    ) -> Self {
        let mut catalog = Catalog::new(identity, coordinators);
        catalog.refresh(now);
        Self {
            catalog,
            masters: Masters::new(options.nonce),
            phase: TakePhase::Refreshing,
            attempts: 0,
            deadline: now + options.timeout,
            report: TakeReport::default(),
            outputs: VecDeque::new(),
            options,
        }
    }

    /// A connection is up between these parties of this cluster.
    pub fn handle_up(
        &mut self,
        now: Micros,
        connection: OutboundId,
        local: Party,
        peer: Party,
        cluster: ClusterId,
    ) {
        if connection.space == catalog::ID_SPACE {
            self.catalog.asking.handle_up(now, connection, local, peer, cluster);
        } else {
            self.masters.calls.handle_up(connection, local, peer);
        }
        self.advance(now);
    }

    pub fn handle_received(
        &mut self,
        now: Micros,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        if connection.space == catalog::ID_SPACE {
            self.catalog.asking.handle_received(now, connection, envelope);
        } else if let Some((server, reply)) = self.masters.handle_received(connection, envelope) {
            self.handle_reply(now, server, reply);
        }
        self.advance(now);
    }

    /// A connection has ended, or could not be made.
    pub fn handle_down(&mut self, now: Micros, connection: OutboundId, end: &OutboundEnd) {
        if connection.space == catalog::ID_SPACE {
            self.catalog.asking.handle_down(now, connection, end);
        } else if let Some(server) = self.masters.handle_down(now, connection, end) {
            match end {
                OutboundEnd::Refused(Refusal::Role(_)) => {
                    self.end(now, Some(TakeError::Denied(server)));
                }
                _ => self.handle_reply(now, server, Err(end.clone())),
            }
        }
        self.advance(now);
    }

    /// The store has a segment of a [`TakeOutput::Segment`].
    pub fn handle_stored(&mut self, now: Micros, name: &SegmentName) {
        if let TakePhase::Copying(copying) = &mut self.phase {
            copying.handle_stored(now, &mut self.masters, name);
        }
        self.advance(now);
    }

    /// Cancels the snapshot, as when the store fails. [`TakeOutput::End`] follows within a second.
    pub fn cancel(&mut self, now: Micros) {
        self.end(now, Some(TakeError::Cancelled));
        self.advance(now);
    }

    /// Advances time. May be called at any time.
    pub fn handle_tick(&mut self, now: Micros) {
        self.catalog.asking.handle_tick(now);
        for server in self.masters.handle_tick(now) {
            let late = OutboundEnd::Unclear("the request has timed out".into());
            self.handle_reply(now, server, Err(late));
        }
        match &mut self.phase {
            TakePhase::Cutting(cutting) => cutting.handle_tick(now, &mut self.masters),
            TakePhase::Copying(copying) => copying.handle_tick(now, &mut self.masters),
            TakePhase::Backoff(until) if *until <= now => {
                self.phase = TakePhase::Refreshing;
                self.catalog.refresh(now);
            }
            _ => {}
        }
        self.advance(now);
    }

    /// When [`Taker::handle_tick`] is next due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let own = match &self.phase {
            TakePhase::Done => return None,
            TakePhase::Refreshing => None,
            TakePhase::Cutting(cutting) => cutting.next_timeout(),
            TakePhase::Copying(copying) => copying.next_timeout(),
            TakePhase::Backoff(until) | TakePhase::Ending(until, _) => Some(*until),
        };
        let catalog = &self.catalog.asking;
        let masters = &self.masters.calls;
        let all = [own, catalog.next_timeout(), masters.next_timeout()];
        all.into_iter().flatten().min()
    }

    /// The next output. After [`TakeOutput::End`] the caller closes all connections.
    pub fn poll_output(&mut self) -> Option<TakeOutput> {
        if matches!(self.phase, TakePhase::Done) && self.outputs.is_empty() {
            return None;
        }
        // Messages go first, because the caller closes the connections after `End`.
        let action = self.masters.calls.outbound().poll_output();
        let action = action.or_else(|| self.catalog.asking.poll_output());
        action.map(TakeOutput::Outbound).or_else(|| self.outputs.pop_front())
    }

    fn handle_reply(&mut self, now: Micros, server: ServerId, reply: MasterReply<'_>) {
        let masters = &mut self.masters;
        match &mut self.phase {
            TakePhase::Cutting(cutting) => {
                if let Err(obstacle) = cutting.handle_reply(now, masters, server, reply) {
                    self.retry(now, obstacle);
                }
            }
            TakePhase::Copying(copying) => {
                match copying.handle_reply(now, masters, server, reply) {
                    Ok(None) => {}
                    Ok(Some((name, bytes))) => {
                        self.outputs.push_back(TakeOutput::Segment(name, bytes));
                    }
                    Err(error) => self.end(now, Some(error)),
                }
            }
            _ => {}
        }
    }

    /// Takes all steps that the state allows.
    fn advance(&mut self, now: Micros) {
        if let Some(refreshed) = self.catalog.poll_refreshed(now)
            && let Err(obstacle) = refreshed.and_then(|()| self.use_catalog(now))
        {
            self.retry(now, obstacle);
        }
        if let TakePhase::Cutting(cutting) = &mut self.phase
            && let Some(cuts) = cutting.advance(now, &mut self.masters, &mut self.catalog)
        {
            self.report.pauses += 1;
            self.report.paused = cutting.paused;
            let cut = self.catalog.cut(cuts);
            let copying = Copying::new(now, &mut self.masters, &cut, &self.options);
            self.phase = TakePhase::Copying(copying);
            self.outputs.push_back(TakeOutput::Cut(Box::new(cut)));
        }
        if let TakePhase::Copying(copying) = &self.phase
            && copying.is_done()
        {
            self.report.delayed = copying.delayed;
            self.end(now, None);
        }
        if let TakePhase::Ending(until, error) = &mut self.phase
            && (*until <= now || self.masters.have_ended())
        {
            let outcome = error.take().map_or(Ok(self.report), Err);
            self.outputs.push_back(TakeOutput::End(outcome));
            self.phase = TakePhase::Done;
        }
    }

    /// Continues after a refresh of the catalog.
    fn use_catalog(&mut self, now: Micros) -> Result<(), Obstacle> {
        let version = self.catalog.version();
        match &mut self.phase {
            TakePhase::Refreshing => {
                self.masters.begin(self.catalog.owners()?);
                let delay = self.options.write_delay;
                let cutting = Cutting::new(now, &mut self.masters, version, delay);
                self.phase = TakePhase::Cutting(cutting);
            }
            TakePhase::Cutting(cutting) => {
                cutting.handle_refreshed(now, &mut self.masters, version)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn retry(&mut self, now: Micros, obstacle: Obstacle) {
        match &self.phase {
            TakePhase::Refreshing => {}
            TakePhase::Cutting(cutting) => {
                // An attempt that failed before its pause has delayed no writes, and does not
                // count.
                self.report.pauses += u32::from(cutting.paused_at.is_some());
            }
            _ => return,
        }
        self.attempts += 1;
        if now >= self.deadline || self.report.pauses >= MAX_PAUSES {
            let tries = self.attempts;
            let last = obstacle;
            return self.end(now, Some(TakeError::NoCut { tries, last }));
        }
        self.masters.end_all(now);
        let nonce = self.options.nonce;
        let jitter = Duration::from_millis(nonce[self.attempts as usize % nonce.len()].into());
        self.phase = TakePhase::Backoff(now + RETRY_DELAY + jitter);
        self.outputs.push_back(TakeOutput::Waits(obstacle));
    }

    fn end(&mut self, now: Micros, error: Option<TakeError>) {
        if !matches!(self.phase, TakePhase::Ending(..) | TakePhase::Done) {
            self.catalog.asking.cancel(&());
            self.masters.end_all(now);
            self.phase = TakePhase::Ending(now + END_TIMEOUT, error);
        }
    }
}
