//! Looks up host names, so that a slow resolver delays a connection and does not prevent it.
//!
//! # Invariants
//! 1. A lookup runs on a thread of its own, for which neither a runtime nor the process's end
//!    waits.
//! 2. A name has at most one lookup under way. It goes on when its caller gives up, and the next
//!    attempt to connect gets its answer.
//! 3. The last addresses of a name stay in use while the resolver is slow or fails.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::net::platform::ProcessMark;

/// How long the result of a lookup is cached.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The timeout of a lookup for a name that has cached addresses.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// The timeout of a name's first lookup. Resolvers query their second name server after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// The age at which a lookup is slow. Later callers then wait only this long. So a caller that
/// gives up after half a second and retries learns that the lookup is the cause.
const SLOW_LOOKUP: Duration = Duration::from_millis(300);
/// The maximum number of cached names.
const MAX_NAMES: usize = 4_096;

/// The names that this process has connected to.
pub(super) static NAMES: Names = Names::new(|host| Ok((host, 0).to_socket_addrs()?.collect()));

/// Why a host name has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// The resolver has not answered yet.
    #[error("the lookup of the name {0} has no answer yet")]
    Slow(String),
    /// The resolver answered with this error.
    #[error("the lookup of the name {0} failed: {1}")]
    Failed(String, String),
}

impl LookupError {
    /// The name that was looked up.
    #[must_use]
    pub fn host(&self) -> &str {
        let (Self::Slow(host) | Self::Failed(host, _)) = self;
        host
    }
}

/// The names that this process has failed to resolve, each with the reason. Never blocks.
#[must_use]
pub fn unresolved_names() -> Vec<LookupError> {
    let names = NAMES.known.lock();
    let answers = names.values().map(|name| name.borrow().answer.clone());
    answers.filter_map(Result::err).collect()
}

/// Resolves a name to its addresses. May block for any time.
type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// A cache of resolved names.
pub(super) struct Names {
    resolver: Resolver,
    known: Mutex<BTreeMap<String, watch::Sender<KnownName>>>,
}

struct KnownName {
    answer: Result<Vec<SocketAddr>, LookupError>,
    lookup: LookupState,
}

#[derive(Clone, Copy)]
enum LookupState {
    Never,
    /// A lookup is running on a thread of the marked process.
    Began(Instant, ProcessMark),
    Ended(Instant),
}

impl Names {
    pub(super) const fn new(resolver: Resolver) -> Self {
        let known = Mutex::new(BTreeMap::new());
        Self { resolver, known }
    }

    /// The addresses of `host` with `port`: at least one, in the resolver's order.
    pub(super) async fn resolve(
        &self,
        host: &str,
        port: u16,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let mut name = self.refresh(host);
        let wait_deadline = name.borrow().wait_deadline();
        if let Some(until) = wait_deadline {
            let ended = name.wait_for(|name| matches!(name.lookup, LookupState::Ended(_)));
            // After a timeout, the cached result is used.
            drop(timeout_at(until, ended).await);
        }
        let mut addresses = name.borrow().answer.clone()?;
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    /// Begins a lookup, unless one is under way or the answer is fresh.
    fn refresh(&self, host: &str) -> watch::Receiver<KnownName> {
        let mut known = self.known.lock();
        if known.len() >= MAX_NAMES && !known.contains_key(host) {
            known.retain(|_, name| matches!(name.borrow().lookup, LookupState::Began(..)));
        }
        let name = known.entry(host.to_owned()).or_insert_with(|| {
            watch::Sender::new(KnownName {
                answer: Err(LookupError::Slow(host.to_owned())),
                lookup: LookupState::Never,
            })
        });
        let is_due = match name.borrow().lookup {
            LookupState::Never => true,
            // After a fork, the thread of that lookup does not exist in this process.
            LookupState::Began(_, process) => process.is_inherited(),
            LookupState::Ended(at) => at.elapsed() >= CACHE_TTL,
        };
        if is_due {
            let began = LookupState::Began(Instant::now(), ProcessMark::current());
            name.send_modify(|name| name.lookup = began);
            let resolver = self.resolver;
            let hostname = host.to_owned();
            let sender = name.clone();
            let look_up = move || {
                let answer = resolver(&hostname);
                sender.send_modify(|name| name.record(&hostname, answer));
            };
            let thread = std::thread::Builder::new().name("ramkeep-lookup".to_owned());
            if let Err(error) = thread.spawn(look_up) {
                name.send_modify(|name| name.record(host, Err(error)));
            }
        }
        name.subscribe()
    }
}

impl KnownName {
    /// The deadline of a wait for the running lookup. `None` if there is no such lookup.
    fn wait_deadline(&self) -> Option<Instant> {
        let LookupState::Began(at, _) = self.lookup else {
            return None;
        };
        Some(match self.answer {
            Err(LookupError::Slow(_)) if at.elapsed() < SLOW_LOOKUP => at + LOOKUP_TIMEOUT,
            Err(_) => Instant::now() + SLOW_LOOKUP,
            Ok(_) => at + REFRESH_TIMEOUT,
        })
    }

    fn record(&mut self, host: &str, answer: io::Result<Vec<SocketAddr>>) {
        self.lookup = LookupState::Ended(Instant::now());
        let why = match answer {
            Ok(addresses) if addresses.is_empty() => "it has no address".to_owned(),
            Ok(addresses) => return self.answer = Ok(addresses),
            Err(error) => error.to_string(),
        };
        // A failure never replaces known addresses (invariant 3).
        if self.answer.is_err() {
            let why = why.trim_start_matches("failed to lookup address information: ");
            self.answer = Err(LookupError::Failed(host.to_owned(), why.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

    use tokio::time::{sleep, timeout};

    use super::*;

    fn local(last: u8, port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, last], port).into()]
    }

    #[tokio::test]
    async fn callers_that_give_up_share_one_lookup_and_a_later_one_gets_its_answer() {
        static LOOKUPS: AtomicU8 = AtomicU8::new(0);
        static GATE: std::sync::Barrier = std::sync::Barrier::new(2);
        let names = Names::new(|_| {
            LOOKUPS.fetch_add(1, SeqCst);
            GATE.wait();
            Ok(local(1, 0))
        });
        assert!(timeout(SLOW_LOOKUP, names.resolve("db", 7)).await.is_err());
        let slow = LookupError::Slow("db".to_owned());
        assert_eq!(names.resolve("db", 7).await, Err(slow));
        GATE.wait();
        assert_eq!(LOOKUPS.load(SeqCst), 1);
        while names.resolve("db", 7).await != Ok(local(1, 7)) {}
    }

    #[tokio::test]
    async fn a_name_keeps_its_address_while_the_resolver_fails_and_then_follows_it() {
        static LAST: AtomicU8 = AtomicU8::new(1);
        let names = Names::new(|_| match LAST.load(SeqCst) {
            0 => Err(io::Error::other("no name server")),
            last => Ok(local(last, 0)),
        });
        assert_eq!(names.resolve("db", 7).await, Ok(local(1, 7)));
        LAST.store(0, SeqCst);
        sleep(CACHE_TTL).await;
        assert_eq!(names.resolve("db", 7).await, Ok(local(1, 7)));
        let error = names.resolve("new", 7).await.unwrap_err().to_string();
        assert_eq!(error, "the lookup of the name new failed: no name server");
        LAST.store(2, SeqCst);
        while names.resolve("db", 7).await != Ok(local(2, 7)) {
            sleep(REFRESH_TIMEOUT).await;
        }
    }
}
