//! The front's sockets, its client of the cluster, and Lua. All of it runs on one thread, in a `LocalSet`.
//!
//! # Clients that close early
//! Every command that the front has received whole runs, even if its client has closed or reset the
//! connection. A client that has closed only its sending side still gets the replies. These are the
//! exceptions:
//!
//! - A blocking command ends with its client, and the commands behind it do not run. As in Redis, a
//!   half-closed client gets an element that is already there. Its first pop takes 200 ms longer,
//!   while the front checks that it still reads.
//! - A script is stopped once it has used 500 ms of CPU time. It changes nothing, and neither does
//!   its `MULTI`. Repetitions of that call are refused, and the other commands run. A script or
//!   `MULTI` also stops if it has taken 500 ms and has walked through all keys over 100 times, as
//!   `KEYS` and `DBSIZE` do.
//! - **A local client without TLS can close too early to be identified.** Recent Linux kernels name
//!   the user of a closed socket for up to about 40 ms, and older ones not at all. No kernel does
//!   so after a reset. If the front accepts the connection later, it runs nothing and logs a
//!   warning. To be safe, read one reply before you close, such as that of a first `PING`.

mod clients;
mod config;
mod connection;
mod copies;
pub mod copy;
mod host;
mod info;
mod introspection;
mod listener;
mod logins;
mod multi;
pub mod passwords;
mod pipelined_multi;
mod scripts;
mod session;
mod socket;
mod subscribing;
mod tcp_buffers;

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_client::Client;
use ramkeep_monitor::FrontReport;
use ramkeep_rpc::Identity;
use ramkeep_wire::access::Access;

use self::clients::ClientRecords;
pub use self::copies::WriteCopies;
pub use self::host::{ClientHost, StorageOptions};
use self::logins::Logins;
use self::passwords::Passwords;
pub use self::scripts::ScriptLimits;
pub use self::tcp_buffers::TCP_BUDGET_DIVISOR;
use crate::commands::CommandName;
use crate::core::{FrontCore, FrontLimits, Notifications};
use crate::protocol::Reply;

/// Interval at which a draining front checks whether its commands have ended.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, Default)]
pub struct FrontSettings {
    /// The copies that the cluster keeps of each write.
    pub replicas: u8,
    /// Whether the commands of a pipeline on different strings may take effect in any order.
    pub batches_pipelines: bool,
    /// Whether clients may log in with a password without TLS.
    pub allows_plaintext: bool,
    /// How changes are stored.
    pub storage: StorageOptions,
    /// The time and the memory for one run of a script.
    pub scripts: ScriptLimits,
    /// The time and the memory for commands.
    pub limits: FrontLimits,
    /// The front's metrics.
    pub report: Arc<Mutex<FrontReport>>,
}

/// A front. It keeps nothing that another front lacks, except caches.
#[derive(Debug)]
pub struct Front {
    pub core: Rc<FrontCore<ClientHost>>,
    /// The copies that writes have.
    pub copies: WriteCopies,
    settings: FrontSettings,
    logins: Logins,
    clients: Rc<ClientRecords>,
    /// Connections that have a request to answer.
    busy: Cell<usize>,
    is_stopping: Cell<bool>,
    /// The bytes by which the kernel may still enlarge the buffers of the clients' sockets.
    tcp_budget: Cell<usize>,
}

impl Front {
    /// Creates a front. No client has any right until [`Front::set_rights`] is called.
    #[must_use]
    pub fn new(client: Client, settings: FrontSettings) -> Rc<Self> {
        let host = ClientHost::new(client, &settings);
        Rc::new(Self {
            clients: host.info.clients.clone(),
            core: FrontCore::new(host, settings.limits),
            logins: Logins::default(),
            copies: WriteCopies::new(settings.replicas),
            busy: Cell::new(0),
            is_stopping: Cell::new(false),
            tcp_budget: Cell::new(settings.limits.work_memory / TCP_BUDGET_DIVISOR),
            settings,
        })
    }

    /// Accepts connections forever, from the peers that `identity` admits, and removes the parts of
    /// deleted collections.
    ///
    /// The future is boxed so that its code is compiled in this crate, which is fully optimised.
    pub fn serve(
        self: Rc<Self>,
        listener: tokio::net::TcpListener,
        identity: Identity,
    ) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(async move {
            self.core.host.info.port.set(listener.local_addr().map_or(0, |ours| ours.port()));
            self.core.begin_collecting();
            Notifications::start(&self.core);
            listener::accept(self, listener, identity).await;
        })
    }

    /// Updates the cluster's rights and blocked names.
    pub fn set_rights(&self, access: Access) {
        self.core.databases.follow(access);
    }

    /// Updates the passwords for future logins.
    pub fn follow_passwords(&self, passwords: Passwords) {
        self.logins.follow(passwords);
    }

    /// Begins no further command, waits until those that run are answered, and flushes the notifications.
    pub async fn drain(&self) {
        self.is_stopping.set(true);
        self.core.notifications.begin_stop();
        self.clients.borrow().values().for_each(|client| client.caller.request_close());
        while self.busy.get() > 0 || self.core.has_subscribers() {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
        self.core.notifications.flush(&*self.core.host).await;
    }

    /// After a drain that was cut short, waits for the blocking commands, which may have an element.
    pub async fn await_pops(&self) {
        while self.clients.borrow().values().any(|client| client.caller.is_blocking()) {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Counts a reply in the metrics.
    fn count(&self, name: CommandName, reply: &Reply, took: Duration) {
        let error = match reply {
            Reply::Error(text) => Some(&text[..]),
            _ => None,
        };
        self.settings.report.lock().count(name.label(), error, took);
    }
}
