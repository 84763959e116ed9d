//! Async requests to the current leader of the coordinators.
//!
//! # Invariants
//! 1. The waiting calls drive the timers of the conversation.
//! 2. Dropping a call cancels its request.
//! 3. Actions on connections run under the conversation's lock, so they keep their order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_rpc::outbound::{OutboundAction, OutboundEnd, OutboundId};
use ramkeep_rpc::{Address, Identity, OutboundDriver, OutboundHandler, PollMode, clock};
use ramkeep_wire::coordinator::{Request, Response};
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::{ClusterId, Micros, Party, ProtocolVersion};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

use crate::{CoordinatorClient, Sequencing, Unanswered, is_slow};

/// The extra time for a request that [`is_slow`].
const SLOW_REQUEST_GRACE: Duration = Duration::from_secs(10);
/// Any id space will do: the conversation is the only user of its driver.
const ID_SPACE: u8 = 0;

/// The coordinators that this process knows, and its connections to them.
#[derive(Debug)]
pub struct Coordinators {
    shared: Arc<SharedConversation>,
}

#[derive(Debug)]
struct SharedConversation {
    identity: Identity,
    state: Mutex<ConversationState>,
    /// Made by the first call, on its runtime.
    driver: OnceLock<OutboundDriver>,
    handler: Arc<ConversationHandler>,
    /// Notified after each input, because the next timeout may have changed.
    timeout_changed: Notify,
    /// Set when the first connection is up.
    has_connected: AtomicBool,
}

/// Passes the events of connections to the conversation, while that exists.
#[derive(Debug)]
struct ConversationHandler(Weak<SharedConversation>);

#[derive(Debug)]
struct ConversationState {
    client: CoordinatorClient<u64>,
    waiting: BTreeMap<u64, oneshot::Sender<Result<Response, Unanswered>>>,
    next: u64,
}

impl Coordinators {
    /// Starts with the coordinators at `addresses`, and discovers the others through them.
    #[must_use]
    pub fn new(addresses: &[Address], identity: Identity) -> Self {
        let addresses = addresses.iter().map(Address::to_string).collect();
        let state = ConversationState {
            client: CoordinatorClient::new(
                ID_SPACE,
                identity.clone(),
                addresses,
                Sequencing::AsGiven,
            ),
            waiting: BTreeMap::new(),
            next: 1,
        };
        let shared = Arc::new_cyclic(|shared| SharedConversation {
            identity,
            state: Mutex::new(state),
            driver: OnceLock::new(),
            handler: Arc::new(ConversationHandler(shared.clone())),
            timeout_changed: Notify::new(),
            has_connected: AtomicBool::new(false),
        });
        Self { shared }
    }

    /// The highest cluster version that a coordinator has reported.
    #[must_use]
    pub fn cluster_version(&self) -> ProtocolVersion {
        let state = self.shared.state.lock();
        state.client.conversation().peers().cluster_version()
    }

    /// Whether requests have found another cluster in the place of this process's own.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.shared.state.lock().client.conversation().peers().is_replaced()
    }

    /// Asks the leader for at most `time`. A request that [`is_slow`] gets some seconds more, if
    /// a coordinator was reached. The request may be sent more than once.
    ///
    /// # Errors
    /// If none answers as leader in time.
    pub async fn call_within(
        &self,
        request: &Request,
        time: Duration,
    ) -> Result<Response, Unanswered> {
        let extra = if is_slow(request) { SLOW_REQUEST_GRACE } else { Duration::ZERO };
        let has_connected = async {
            tokio::time::sleep(time).await;
            self.shared.has_connected.load(Ordering::Acquire)
        };
        tokio::select! {
            answered = self.shared.wait_for(request, time + extra) => answered,
            false = has_connected, if !extra.is_zero() => Err(Unanswered {
                maybe_applied: false,
                reason: Some("no connection in time".to_owned()),
            }),
        }
    }
}

impl Drop for Coordinators {
    fn drop(&mut self) {
        self.shared.step(|state, now| state.client.reconnect(now));
    }
}

/// Cancels a call's request when dropped.
struct AnswerGuard<'a> {
    shared: &'a SharedConversation,
    owner: u64,
}

impl Drop for AnswerGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        if state.waiting.remove(&self.owner).is_some() {
            state.client.cancel(&self.owner);
        }
    }
}

impl SharedConversation {
    async fn wait_for(&self, request: &Request, time: Duration) -> Result<Response, Unanswered> {
        let (answer, mut answered) = oneshot::channel();
        let owner = self.begin(answer);
        let _waiter = AnswerGuard { shared: self, owner };
        let asked = self.step(|state, now| {
            let deadline = Some(now + time);
            state.client.ask(now, owner, request.clone(), deadline)
        });
        if asked.is_err() {
            return Err(Unanswered {
                maybe_applied: false,
                reason: Some("too many requests are under way".to_owned()),
            });
        }
        loop {
            // Register before reading the timeout, or a change between the two would be missed.
            let timeout_changed = self.timeout_changed.notified();
            let next = self.state.lock().client.next_timeout();
            let delay = next.map_or(time, |next| next.since(clock::now()));
            tokio::select! {
                biased;
                answer = &mut answered => {
                    return answer.expect("a call that is waited for is answered");
                }
                () = timeout_changed => {}
                () = tokio::time::sleep(delay) => {
                    self.step(|state, now| state.client.handle_tick(now));
                }
            }
        }
    }

    fn begin(&self, answer: oneshot::Sender<Result<Response, Unanswered>>) -> u64 {
        let mut state = self.state.lock();
        let owner = state.next;
        state.next += 1;
        state.waiting.insert(owner, answer);
        owner
    }

    /// Gives the conversation an input, then carries out its outputs.
    fn step<T>(&self, input: impl FnOnce(&mut ConversationState, Micros) -> T) -> T {
        let mut state = self.state.lock();
        let result = input(&mut state, clock::now());
        while let Some(answered) = state.client.poll_answered() {
            if let Some(waits) = state.waiting.remove(&answered.owner) {
                // Fails only if the call was dropped meanwhile.
                let _ = waits.send(answered.outcome);
            }
        }
        while let Some(output) = state.client.poll_output() {
            self.perform(output);
        }
        drop(state);
        self.timeout_changed.notify_waiters();
        result
    }

    fn perform(&self, output: OutboundAction) {
        let driver = self.driver.get_or_init(|| {
            let identity = self.identity.clone();
            OutboundDriver::new(identity, PollMode::Never, Handle::current())
        });
        driver.perform(output, &self.handler);
    }
}

impl ConversationHandler {
    fn step(&self, input: impl FnOnce(&mut ConversationState, Micros) -> bool) {
        if let Some(shared) = self.0.upgrade() {
            shared.step(input);
        }
    }
}

impl OutboundHandler for ConversationHandler {
    fn up(&self, connection: OutboundId, local: Party, peer: Party, cluster: ClusterId) {
        if let Some(shared) = self.0.upgrade() {
            shared.has_connected.store(true, Ordering::Release);
        }
        self.step(|state, now| state.client.handle_up(now, connection, local, peer, cluster));
    }

    fn received(&self, connection: OutboundId, envelope: &Envelope<'_>) {
        self.step(|state, now| state.client.handle_received(now, connection, envelope));
    }

    fn down(&self, connection: OutboundId, end: OutboundEnd) {
        self.step(|state, now| state.client.handle_down(now, connection, &end));
    }
}
