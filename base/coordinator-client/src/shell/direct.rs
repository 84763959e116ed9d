//! Requests to one specific coordinator, whether or not it leads.

use std::time::Duration;

use ramkeep_rpc::{Address, Caller, Identity, Link, PollMode};
use ramkeep_wire::coordinator::{Request, Response};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::{Party, postcards};

/// Default timeout for connecting, and for each response.
const DEFAULT_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection to one coordinator, reopened when it breaks. Clones share an open connection.
#[derive(Clone, Debug)]
pub struct Direct {
    address: Address,
    identity: Identity,
    mode: PollMode,
    timeout: Duration,
    caller: Option<Caller>,
}

/// The coordinator did not answer. It may have carried out the request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("coordinator {address} does not answer: {why}")]
pub struct NoAnswer {
    address: Address,
    why: String,
}

impl Direct {
    /// Creates a client of the coordinator at `address`. It connects at the first request.
    #[must_use]
    pub fn new(address: Address, identity: Identity) -> Self {
        Self { address, identity, mode: PollMode::Never, timeout: DEFAULT_TIMEOUT, caller: None }
    }

    /// Sets the poll mode and the timeout.
    #[must_use]
    pub fn waiting(self, mode: PollMode, timeout: Duration) -> Self {
        Self { mode, timeout, ..self }
    }

    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Sends a request and returns the answer.
    ///
    /// # Errors
    /// If the coordinator does not answer in time, or its version lacks the request.
    pub async fn ask(&mut self, request: &Request) -> Result<Response, NoAnswer> {
        let answer = self.call(request).await;
        answer.map_err(|why| {
            self.caller = None;
            let address = self.address.clone();
            NoAnswer { address, why }
        })
    }

    async fn call(&mut self, request: &Request) -> Result<Response, String> {
        let caller = match &self.caller {
            Some(caller) => caller,
            None => self.caller.insert(self.connect().await?),
        };
        let version = caller.link().version();
        if version < request.since() {
            return Err(format!("it speaks only version {version}"));
        }
        let payload = postcards::encode(request);
        let answer = caller.call(Kind::CoordinatorRequest, &payload, self.timeout);
        let answer = answer.await.map_err(|error| error.to_string())?;
        postcards::decode(&answer).map_err(|error| error.to_string())
    }

    async fn connect(&self) -> Result<Caller, String> {
        let link = Link::connect(&self.address, &self.identity, Party::NONE, self.mode);
        match tokio::time::timeout(self.timeout, link).await {
            Ok(Ok(link)) => Ok(Caller::new(link)),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_late) => Err("no connection in time".to_owned()),
        }
    }
}
