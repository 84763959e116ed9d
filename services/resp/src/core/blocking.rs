//! Runs a blocking command, such as `BLPOP`. Each attempt is an ordinary job that does not block. If an
//! attempt finds nothing, the client parks in the [wait lists](super::wait_lists) of its keys, and retries
//! when it is woken.
//!
//! # Invariants
//! 1. A running attempt is never cancelled, because its commit may pop an element. A timeout, a disconnect
//!    and the front's shutdown take effect only between attempts (rule `finish-every-pop`).
//! 2. If the client disconnects during the commit, the popped element is put back (rule `finish-every-pop`).

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use ramkeep_wire::Micros;

use super::wait_lists::{HEAD_START, WaitTicket};
use super::{
    AtomicJob, BlockingStage, Caller, ClientInput, CommandFault, FrontCore, FrontHost, Step, User,
};
use crate::commands::{BlockingForm, BlockingPlan, PUT_BACK, RESOLVE_IDS};
use crate::data::object_key;
use crate::limits::{MAX_BLOCKED_KEYS, POP_COMMIT_TIMEOUT, RESET_TIMEOUT};
use crate::protocol::{Reply, Request};

/// The memory of an entry in a wait list, excluding the copies of its key.
const WAITER_BYTES: usize = 2_048;
/// Backoff after the cluster has refused to take an element back.
const PUT_BACK_BACKOFF: Duration = Duration::from_millis(100);

/// The connection of a blocking command.
pub(super) struct BlockedClient<'a, H: FrontHost> {
    pub(super) front: &'a Rc<FrontCore<H>>,
    pub(super) user: &'a User,
    pub(super) caller: &'a Rc<Caller>,
    pub(super) db: u8,
}

impl<H: FrontHost> BlockedClient<'_, H> {
    /// Runs the command until it has a reply. `None` means that the connection must close without a reply.
    pub(super) async fn run(
        &self,
        step: &Step,
        form: BlockingForm,
        plan: &BlockingPlan<'_>,
    ) -> Option<Reply> {
        self.caller.blocking.set(BlockingStage::FirstAttempt);
        let mut reply = self.wait(step, plan).await.unwrap_or_else(|fault| Some(fault.into()));
        if self.caller.input.get() == ClientInput::Ended
            && !self.caller.has_cancelled_blocking()
            && reply.as_ref().is_some_and(|reply| form.undo(step.args(), reply).is_some())
        {
            self.probe_client().await;
        }
        let unwanted = reply.take_if(|_| self.caller.has_cancelled_blocking());
        planted::hook!(NO_PUT_BACK => let unwanted = None);
        if let Some(unwanted) = unwanted
            && let Some(request) = form.undo(step.args(), &unwanted)
        {
            self.put_back(request).await;
        }
        self.caller.blocking.set(BlockingStage::None);
        self.caller.unblocked.take();
        reply
    }

    /// Finds out whether a client that has stopped sending still reads. The connection sends one byte, and
    /// this function waits for the TCP reset that a closed socket returns.
    async fn probe_client(&self) {
        self.caller.input.set(ClientInput::Probing);
        let reset = self.caller.signal.until(|| self.caller.is_disconnected.get());
        select(reset, pin!(self.front.host.sleep(RESET_TIMEOUT))).await;
        self.caller.input.set(ClientInput::HalfClosed);
    }

    async fn wait(
        &self,
        step: &Step,
        plan: &BlockingPlan<'_>,
    ) -> Result<Option<Reply>, CommandFault> {
        let Self { front, caller, .. } = *self;
        let until = plan.timeout.map_or(Micros::NEVER, |time| front.host.now() + time);
        let mut charge = front.memory.charge();
        charge.resize(3 * step.size() + plan.keys.len() * WAITER_BYTES)?;
        let mut step = step.clone();
        if plan.has_dollar_ids {
            self.resolve_ids(&mut step.request).await?;
        }
        let keys = plan.keys.iter().filter_map(|key| object_key(key).ok());
        let names = keys.map(|key| ((self.db, Bytes::copy_from_slice(&key)), plan.wants.clone()));
        // Joining before the first attempt leaves no gap in which a push could go unnoticed.
        let mut ticket = WaitTicket::join(front, caller, names);
        if ticket.is_behind_others() {
            select(caller.signal.until(|| ticket.is_woken()), pin!(front.host.sleep(HEAD_START)))
                .await;
        }
        let is_cancelled = || caller.has_cancelled_blocking() || caller.must_close.get();
        while !is_cancelled() {
            ticket.begin_attempt();
            match self.run_attempt(caller, step.clone()).await? {
                // An attempt pops nothing for a client that has left, so an element may still be there.
                // Leaving without parking makes the ticket wake the next client.
                Reply::Null | Reply::NullArray if is_cancelled() => break,
                Reply::Null | Reply::NullArray => caller.blocking.set(BlockingStage::Blocked),
                reply => return Ok(Some(reply)),
            }
            if !ticket.park() {
                return Err(CommandFault::Refused(format!(
                    "TRYAGAIN the clients of a front may be blocked for {MAX_BLOCKED_KEYS} keys"
                )));
            }
            let woken = caller.signal.until(|| {
                ticket.is_woken() || is_cancelled() || caller.unblocked.borrow().is_some()
            });
            match plan.timeout {
                Some(_) => {
                    drop(
                        select(woken, pin!(front.host.sleep(until.since(front.host.now())))).await,
                    );
                }
                None => woken.await,
            }
            if let Some(reply) =
                caller.unblocked.take().or((front.host.now() >= until).then_some(Reply::NullArray))
            {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    async fn run_attempt(&self, caller: &Rc<Caller>, step: Step) -> Result<Reply, CommandFault> {
        let (mut results, _) =
            self.front.submit(self.user, caller, vec![AtomicJob::of(self.db, step)]).await;
        Ok(results.remove(0)?.and_then(|(mut replies, _)| replies.pop()).into())
    }

    /// Replaces each `$` of an `XREAD` by the stream's current last id. If each attempt resolved `$` anew, it
    /// would miss the entries that were added since the attempt before.
    async fn resolve_ids(&self, request: &mut Request) -> Result<(), CommandFault> {
        let step = Step { command: &RESOLVE_IDS, request: request.clone() };
        match self.run_attempt(self.caller, step).await? {
            Reply::Array(ids) => {
                for (word, id) in request.iter_mut().rev().zip(ids.into_iter().rev()) {
                    if let Reply::Bulk(id) = id {
                        *word = id;
                    }
                }
                Ok(())
            }
            Reply::Error(text) => Err(CommandFault::Refused(text)),
            _ => Ok(()),
        }
    }

    async fn put_back(&self, request: Request) {
        let host = &self.front.host;
        let until = host.now() + POP_COMMIT_TIMEOUT;
        // Use a new `Caller`, because an attempt skips the jobs of a client that has left.
        let internal = Rc::new(Caller::default());
        internal.blocking.set(BlockingStage::FirstAttempt);
        let why = loop {
            let step = Step { command: &PUT_BACK, request: request.clone() };
            match self.run_attempt(&internal, step).await {
                Ok(Reply::Error(why)) => break why,
                Ok(_) => return,
                Err(fault) if fault.is_transient() && host.now() < until => {
                    host.sleep(PUT_BACK_BACKOFF).await;
                }
                Err(fault) => break fault.text(),
            }
        };
        tracing::warn!(db = self.db, why, "an element whose client has left could not be put back");
    }
}
