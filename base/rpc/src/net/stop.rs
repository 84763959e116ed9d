//! Lets an operator stop this process (`Kind::StopRequest`). The process's main task does the work,
//! and the sessions hold their answers until it reports the outcome.
//!
//! The process then exits with these connections open, so that their end tells of its exit. Exiting must
//! not overtake the answer. So an operator confirms the answer by any further request, or by closing.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::postcards;
use ramkeep_wire::stop::{StopRequest, StopResponse, StopTerms};
use tokio::sync::SetOnce;

use crate::protocol::principal::PeerPrincipal;
use crate::protocol::wake::Wake;

/// The maximum number of answers that one connection may wait for.
const MAX_HELD: usize = 16;
/// How long the process waits for operators to confirm its answer, and how often it looks.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const CONFIRM_POLL_INTERVAL: Duration = Duration::from_millis(1);

static TERMS: OnceLock<StopTerms> = OnceLock::new();
/// The sender of the first stop request.
static REQUESTER: SetOnce<String> = SetOnce::const_new();
static OUTCOME: OnceLock<StopResponse> = OnceLock::new();
/// The connections that wait for the outcome.
static WAITING: Mutex<Vec<Wake>> = Mutex::new(Vec::new());
/// The number of connections that have requested the stop, and not confirmed its outcome.
static UNCONFIRMED: AtomicUsize = AtomicUsize::new(0);
static DISCARDS: AtomicBool = AtomicBool::new(false);

/// The requests to stop this process.
#[derive(Clone, Copy, Debug)]
pub struct StopRequests(());

impl StopRequests {
    /// Starts accepting stop requests. Call it once. Without this call, a process refuses to stop.
    #[must_use]
    pub fn accept(terms: StopTerms) -> Self {
        TERMS.get_or_init(|| terms);
        Self(())
    }

    /// Waits for a request, and names its sender as the audit log does.
    pub async fn requested(self) -> &'static str {
        REQUESTER.wait().await
    }

    /// The sender of the first request, if one has arrived.
    #[must_use]
    pub fn requester() -> Option<&'static str> {
        REQUESTER.get().map(String::as_str)
    }

    /// Whether an operator has agreed to lose the data that this process cannot keep.
    #[must_use]
    pub fn discards(self) -> bool {
        DISCARDS.load(Ordering::Acquire)
    }

    /// After [`Self::answer`], waits until the operators have the answer.
    pub async fn until_confirmed(self) {
        let confirmed = async {
            while UNCONFIRMED.load(Ordering::Acquire) > 0 {
                tokio::time::sleep(CONFIRM_POLL_INTERVAL).await;
            }
        };
        // A command that hangs must not keep the process alive.
        let _ = tokio::time::timeout(CONFIRM_TIMEOUT, confirmed).await;
    }

    /// Answers all requests, also later ones. The first outcome stays.
    pub fn answer(self, outcome: StopResponse) {
        OUTCOME.get_or_init(|| outcome);
        WAITING.lock().drain(..).for_each(|wake| wake.wake());
    }
}

/// One connection's requests to stop.
pub(super) struct StopSession {
    principal: PeerPrincipal,
    wake: Wake,
    /// The headers of the answers that wait for the outcome.
    held: Vec<Header>,
    unconfirmed: Option<Unconfirmed>,
}

/// Counts in [`UNCONFIRMED`] until it is dropped.
struct Unconfirmed(());

impl Unconfirmed {
    fn new() -> Self {
        UNCONFIRMED.fetch_add(1, Ordering::AcqRel);
        Self(())
    }
}

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        UNCONFIRMED.fetch_sub(1, Ordering::AcqRel);
    }
}

impl StopSession {
    pub(super) fn new(principal: PeerPrincipal, wake: Wake) -> Self {
        let held = Vec::new();
        Self { principal, wake, held, unconfirmed: None }
    }

    pub(super) fn handle(
        &mut self,
        request: &envelope::Envelope<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let header = request.header.reply(Kind::StopResponse);
        let request = postcards::decode(request.payload)
            .map_err(|error| Refusal::Malformed(error.to_string()))?;
        if !self.holds() {
            self.unconfirmed = None;
        }
        let response = match (request, TERMS.get()) {
            (_, None) => StopResponse::Failed("it runs inside another program".to_owned()),
            (StopRequest::Check, Some(terms)) => StopResponse::Ready(*terms),
            (StopRequest::Stop | StopRequest::Discard, Some(_)) => {
                DISCARDS.fetch_or(request == StopRequest::Discard, Ordering::AcqRel);
                return self.stop(header, out);
            }
        };
        envelope::append(out, header, &postcards::encode(&response));
        Ok(())
    }

    fn stop(&mut self, header: Header, out: &mut Vec<u8>) -> Result<(), Refusal> {
        match self.held.len() {
            // Register before `poll` checks the outcome, so that no wake is lost.
            0 if OUTCOME.get().is_none() => WAITING.lock().push(self.wake.clone()),
            MAX_HELD => return Err(Refusal::Busy),
            _ => {}
        }
        self.held.push(header);
        self.unconfirmed.get_or_insert_with(Unconfirmed::new);
        // Fails if another request came first.
        let _ = REQUESTER.set(match &self.principal {
            PeerPrincipal::Trusted => "the servers' own user".to_owned(),
            PeerPrincipal::Certified { name, .. } => format!("operator {name}"),
        });
        self.poll(out);
        Ok(())
    }

    /// Releases the answers if there is an outcome. Returns whether it wrote any.
    pub(super) fn poll(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(outcome) = OUTCOME.get().filter(|_| self.holds()) else {
            return false;
        };
        for header in self.held.drain(..) {
            envelope::append(out, header, &postcards::encode(outcome));
        }
        true
    }

    pub(super) fn holds(&self) -> bool {
        !self.held.is_empty()
    }
}
