//! Runs a front: startup, refresh of rights and passwords, and shutdown.

use std::net::TcpListener;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use parking_lot::Mutex;
use ramkeep_client::Client;
use ramkeep_cluster::{Announcement, ProcessRole};
use ramkeep_command_runtime::sizing::RamSupply;
use ramkeep_command_runtime::survey::access;
use ramkeep_command_runtime::{
    ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer, Size, StopSignals, machine,
    units,
};
use ramkeep_resp::core::FrontLimits;
use ramkeep_resp::limits::MIN_WORK_MEMORY;
use ramkeep_resp::shell::{Front, FrontSettings, ScriptLimits, StorageOptions, TCP_BUDGET_DIVISOR};
use ramkeep_rpc::Identity;
use ramkeep_wire::ListVersion;
use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::{Answer, Request, ServerList};
use rustix::process::Signal;
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{sleep, timeout};

use super::password;
use crate::http::{FrontSite, HttpArgs, tcp};
use crate::process::contact::{CONTACT_TIMEOUT, ClusterContact};
use crate::process::{self, systemd};

/// Interval at which a front fetches the rights and rereads its passwords.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The longest that `WAIT` waits for the leader. It is long enough for an election.
const REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections that the kernel holds until the front accepts them.
const BACKLOG: i32 = 4_096;
/// The part of a front's bound of RAM that does not depend on `--work-memory`: the program and its caches.
const FIXED_RAM: u64 = 256 << 20;
/// The rest of the bound is twice the work memory, and the budget for TCP buffers. This is its size as a
/// multiple of that budget.
const BUDGETS_IN_BOUND: u64 = 2 * TCP_BUDGET_DIVISOR as u64 + 1;
/// The most `--work-memory` that a front takes of a machine, which it shares with other programs.
const WORK_MEMORY_WITHOUT_LIMIT: u64 = 2 << 30;
/// The default of `--work-memory` leaves `1 / CONNECTIONS_DIVISOR` of the RAM to the connections.
const CONNECTIONS_DIVISOR: u64 = 8;

#[derive(Clone, Debug, Args)]
pub(super) struct FrontArgs {
    /// Where Redis clients connect. For clients of other users or machines, give the front a
    /// --certificate for TLS, or use --allow-plaintext
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6379", value_parser = tcp, env = "RAMKEEP_RESP_LISTEN")]
    listen: (String, u16),
    /// File of `ramkeep resp password`, for clients that log in with AUTH. A change needs no restart
    #[arg(long, value_name = "FILE")]
    passwords: Option<PathBuf>,
    /// Let clients log in with a password without TLS. Whoever can read the network sees their passwords and
    /// data. Needs --passwords
    #[arg(long)]
    allow_plaintext: bool,
    /// Answer commands without waiting for a disk. A power failure of the whole cluster can then undo the
    /// transactions of the last --sync-every, each as a whole. That suits caches and queues
    #[arg(long)]
    fast_commits: bool,
    /// Store a string of over 32 KiB in pieces when APPEND, SETBIT, SETRANGE or BITFIELD changes it. Such
    /// changes are faster then, but native clients cannot read the string
    #[arg(long)]
    string_pieces: bool,
    /// Keep each string of up to 1 MiB in one object, which native clients can read. This is the default,
    /// and overrides --string-pieces
    #[arg(long)]
    whole_strings: bool,
    /// Let a pipeline's GET, SET, INCR and DEL of different keys take effect in any order, as in Redis
    /// Cluster. That is faster, and suits a cache
    #[arg(long)]
    unordered_pipelines: bool,
    /// How long a script may compute, in CPU time
    #[arg(long, default_value = "5s", value_parser = units::duration)]
    script_time: Duration,
    /// The memory that a script may take
    #[arg(long, default_value = "256MiB")]
    script_memory: Size,
    /// The memory for the requests, running commands and replies of all clients. One command may take half
    /// [default: what the cgroup's limit allows; without one, 2GiB, or less on a small machine]
    #[arg(long, value_parser = work_memory)]
    work_memory: Option<Size>,
    #[command(flatten)]
    http: HttpArgs,
    /// Exit when the process with this id exits
    #[arg(long, hide = true)]
    parent: Option<i32>,
}

/// The largest `--work-memory` whose bound fits the front's share of the RAM.
fn default_work_memory() -> u64 {
    let Ok(supply) = RamSupply::read() else { return WORK_MEMORY_WITHOUT_LIMIT };
    let ram = supply.front_share();
    let rest = (ram - ram / CONNECTIONS_DIVISOR).saturating_sub(FIXED_RAM);
    let fitting = rest / BUDGETS_IN_BOUND * TCP_BUDGET_DIVISOR as u64;
    let most = if supply.is_own() { u64::MAX } else { WORK_MEMORY_WITHOUT_LIMIT };
    fitting.clamp(MIN_WORK_MEMORY as u64, most)
}

fn work_memory(text: &str) -> Result<Size, String> {
    let size = text.parse::<Size>()?;
    if size.0 >= MIN_WORK_MEMORY as u64 {
        Ok(size)
    } else {
        Err(format!("a front needs at least {}", Size(MIN_WORK_MEMORY as u64)))
    }
}

/// Keeps a front's rights in sync with the cluster, and reports the front's readiness.
struct RightsWatcher {
    coordinators: Rc<CoordinatorClient>,
    contact: ClusterContact,
    unready_reason: Arc<Mutex<Option<String>>>,
}

impl RightsWatcher {
    fn report_readiness(&self, unready_reason: Option<String>) {
        if std::mem::replace(&mut *self.unready_reason.lock(), unready_reason.clone())
            == unready_reason
        {
            return;
        }
        systemd::status(unready_reason.as_deref().unwrap_or("serving"));
        match unready_reason {
            Some(why) => tracing::warn!(why, "the front is not ready"),
            None => tracing::info!("the front is ready"),
        }
    }

    /// The server list, which has the rights. `None` if it still has the version `known`.
    async fn changed_list(&self, known: ListVersion) -> Result<Option<ServerList>, Failure> {
        match self.coordinators.ask(&Request::Servers { known }).await?.answer {
            Answer::Servers(list) => Ok(list),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// Waits for the cluster, whose machines may boot much later. Returns a client, the rights and
    /// the number of replicas.
    async fn wait_for_cluster(
        &self,
        connect: &ConnectArgs,
    ) -> Result<(Client, Access, u8), Failure> {
        loop {
            let reached = async {
                let client = connect.client().await?;
                let status = self.coordinators.status().await?;
                self.contact.join(status.cluster);
                self.contact.set_servers(status.servers.iter().map(|server| &server.entry));
                self.contact.record_answer();
                Ok((client, access(&self.coordinators).await?, status.settings.replicas))
            };
            match reached.await {
                Err(Failure::Failed(kind, why)) if kind != FailureKind::Credentials => {
                    if self.unready_reason.lock().replace(why.clone()).as_ref() != Some(&why) {
                        tracing::warn!(why, "the front waits for its cluster");
                    }
                }
                reached => return reached,
            }
            sleep(REFRESH_INTERVAL).await;
        }
    }

    async fn follow(self, front: Rc<Front>) {
        // A request to silent coordinators takes a whole deadline, which must not delay the others.
        tokio::join!(
            self.follow_rights(&front),
            self.contact.probe_servers(),
            self.follow_readiness()
        );
    }

    async fn follow_rights(&self, front: &Front) {
        let mut known = ListVersion(0);
        loop {
            match self.changed_list(known).await.inspect(|_| self.contact.record_answer()) {
                Ok(Some(list)) => {
                    known = list.version;
                    self.contact.set_servers(list.servers.iter());
                    front.set_rights(list.access);
                }
                Ok(None) => {}
                Err(why) => tracing::warn!(%why, "the front cannot learn of changed rights"),
            }
            sleep(REFRESH_INTERVAL).await;
        }
    }

    async fn follow_readiness(&self) {
        loop {
            let silence =
                || format!("no server and no leader has answered for {CONTACT_TIMEOUT:?}");
            self.report_readiness(self.contact.is_lost().then(silence));
            sleep(REFRESH_INTERVAL).await;
        }
    }
}

/// Ends when the cluster was made anew. The front's tables, leases and cached keys are of the old one.
async fn until_replaced(coordinators: Rc<CoordinatorClient>) -> Failure {
    while !coordinators.is_replaced() {
        sleep(REFRESH_INTERVAL).await;
    }
    Failure::new(
        "another cluster has replaced this front's cluster: restart the front to serve the new one",
    )
}

/// Keeps the front informed of the copies that writes have.
async fn follow_copies(coordinators: Rc<CoordinatorClient>, front: Rc<Front>) {
    loop {
        // The answer's lease counts from the request, so that a slow answer cannot extend it.
        let asked = Instant::now();
        let answer = timeout(REDUNDANCY_TIMEOUT, coordinators.redundancy()).await;
        front.copies.record(asked, answer.ok().and_then(Result::ok));
        let _ = timeout(REFRESH_INTERVAL, front.copies.refresh_wanted()).await;
    }
}

async fn follow_passwords(file: PathBuf, front: Rc<Front>) {
    let mut last_reported = None;
    loop {
        sleep(REFRESH_INTERVAL).await;
        // The file is read on another thread, because this one serves all clients.
        let path = file.clone();
        let read =
            spawn_blocking(move || password::read(&path).map_err(|why| why.to_string())).await;
        let failed = read
            .unwrap_or_else(|error| Err(error.to_string()))
            .map(|all| front.follow_passwords(all))
            .err();
        if let Some(why) = failed.as_ref().filter(|_| failed != last_reported) {
            tracing::warn!(why, "cannot read the passwords; keeping those that were read last");
        }
        last_reported = failed;
    }
}

impl FrontArgs {
    /// The identity with which the front serves its ports.
    fn identity(&self, connect: &ConnectArgs) -> Result<Identity, Failure> {
        let identity = connect.credentials.watched_identity()?;
        Ok(if self.passwords.is_some() { identity.with_passwords() } else { identity })
    }

    fn bind(&self, identity: &Identity) -> Result<tokio::net::TcpListener, Failure> {
        let (host, port) = &self.listen;
        let failed =
            |error| Failure::new(format_args!("cannot listen on --listen {host}:{port}: {error}"));
        let bind = || TcpListener::bind((host.trim_matches(['[', ']']), *port));
        let listener = machine::retry_until_released(bind, machine::is_taken).map_err(failed)?;
        // `bind` takes no backlog. A second `listen` changes it.
        rustix::net::listen(&listener, BACKLOG).map_err(|error| failed(error.into()))?;
        listener.set_nonblocking(true).map_err(failed)?;
        if identity.is_insecure() {
            tracing::warn!("--insecure: everybody who reaches the front may do everything");
        } else if self.allow_plaintext {
            tracing::warn!(
                "--allow-plaintext: passwords and data of clients without TLS are not encrypted"
            );
        } else if !identity.is_operator()
            && !listener.local_addr().map_err(failed)?.ip().is_loopback()
        {
            tracing::warn!(
                "no other machine can connect, because the front has no --certificate from `ramkeep cert resp`"
            );
        }
        tokio::net::TcpListener::from_std(listener).map_err(failed)
    }

    fn check_logins(&self, identity: &Identity) -> Result<(), Failure> {
        match (self.passwords.is_some(), self.allow_plaintext) {
            (false, true) => Err(Failure::usage(
                "--allow-plaintext needs --passwords; see `ramkeep resp password`",
            )),
            (true, false) if !identity.is_operator() => Err(Failure::usage(
                "--passwords needs TLS: give the front a --certificate from `ramkeep cert resp`, or \
                 --allow-plaintext",
            )),
            (true, true) if identity.is_client() => Err(Failure::usage(
                "--passwords needs the --certificate of `ramkeep cert resp`, and not a client's",
            )),
            (true, true) if identity.is_insecure() => Err(Failure::usage(
                "--insecure admits every client without a password; leave it out",
            )),
            _ => Ok(()),
        }
    }

    fn work_memory(&self) -> u64 {
        self.work_memory.map_or_else(default_work_memory, |size| size.0)
    }

    /// Warns if the front's bound of RAM (`docs/sizing.md`) would not fit even before its first connection.
    fn check_memory(&self) {
        let tcp_budget = self.work_memory() / TCP_BUDGET_DIVISOR as u64;
        let bound = tcp_budget.saturating_mul(BUDGETS_IN_BOUND).saturating_add(FIXED_RAM);
        let remedy = "run `ramkeep resp` with a lower --work-memory, or give it more, and allow 600KiB \
                      more for each connection";
        machine::check_memory(Size(bound), remedy);
    }

    fn settings(&self, replicas: u8, deadline: Duration, site: &FrontSite) -> FrontSettings {
        let scripts =
            ScriptLimits { time: self.script_time, memory: self.script_memory.0 as usize };
        FrontSettings {
            replicas,
            batches_pipelines: self.unordered_pipelines,
            allows_plaintext: self.allow_plaintext,
            storage: StorageOptions {
                fast_commits: self.fast_commits,
                string_pieces: self.string_pieces && !self.whole_strings,
            },
            scripts,
            limits: FrontLimits { deadline, work_memory: self.work_memory() as usize },
            report: site.report.clone(),
        }
    }

    pub(super) async fn run(&self, connect: &ConnectArgs, output: Printer) -> Result<(), Failure> {
        if let Some(parent) = self.parent {
            process::die_with(parent, Signal::KILL)?;
        }
        let identity = self.identity(connect)?;
        let mut signals = StopSignals::listen()?;
        self.check_logins(&identity)?;
        let passwords = self.passwords.as_deref().map(password::read).transpose()?;
        process::reserve_files_for_listeners(3);
        self.check_memory();
        let unready_reason = Arc::new(Mutex::new(Some("the front starts".to_owned())));
        let site = FrontSite {
            identity: identity.clone(),
            report: Arc::default(),
            unready_reason: unready_reason.clone(),
        };
        let listener = self.bind(&identity)?;
        // Before the wait for the cluster, so that `/readyz` can say why the front waits.
        let port = self.http.bind(&identity)?;
        let served = site.clone();
        let http = port.map(|port| port.serve(|| served)).transpose()?;
        systemd::ready("waiting for the cluster");
        let watcher = RightsWatcher {
            coordinators: Rc::new(CoordinatorClient::of(connect)?),
            contact: ClusterContact::new(connect.credentials.identity()?),
            unready_reason: unready_reason.clone(),
        };
        let (client, rights, replicas) = tokio::select! {
            reached = watcher.wait_for_cluster(connect) => reached?,
            () = signals.recv() => return Ok(()),
        };
        let front = Front::new(client, self.settings(replicas, connect.deadline, &site));
        // Rights and passwords are in place before the first client is accepted.
        front.set_rights(rights);
        if let Some((file, passwords)) = self.passwords.clone().zip(passwords) {
            front.follow_passwords(passwords);
            spawn_local(follow_passwords(file, front.clone()));
        }
        let address = listener.local_addr()?.to_string();
        let announcement =
            Announcement { role: ProcessRole::Resp, id: 0, pid: std::process::id(), address, http };
        // The front keeps running when standard output is closed.
        let _ = output.line(announcement.text(), &announcement.json());
        spawn_local(follow_copies(watcher.coordinators.clone(), front.clone()));
        let replaced = until_replaced(watcher.coordinators.clone());
        let tasks = [
            spawn_local(watcher.follow(front.clone())),
            spawn_local(front.clone().serve(listener, identity)),
        ];
        tokio::select! {
            failure = replaced => return Err(failure),
            () = signals.recv() => {}
        }
        // The watcher must stop too, or it would report the front as ready again.
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
        *unready_reason.lock() = Some("the front stops".to_owned());
        if timeout(connect.deadline, front.drain()).await.is_err() {
            tracing::warn!(
                "commands or keyspace notifications have not ended in time; they may still take effect. \
                 The front waits for pops under way"
            );
            tokio::select! {
                // A blocking pop may have removed an element, which only its reply can deliver.
                () = front.await_pops() => {}
                () = signals.recv() => {}
            }
        }
        Ok(())
    }
}
