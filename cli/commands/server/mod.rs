//! `ramkeep server`: one process with a master and a backup, or with one of them.
//!
//! # Invariants
//! 1. The frame directory is locked before this process enlists or listens (rule `new-process-new-id`).
//! 2. A server that was declared crashed carries no state over to a new identity. Its process
//!    restarts with only its arguments and its frames, and joins as a new server.
//! 3. Frames grow only after a coordinator of their cluster has answered (`growth`).
//! 4. A server that is told to stop seals its directory, however far its start has come. It seals
//!    while it still listens, so that it does not count as crashed meanwhile.
//! 5. A server that cannot save its log fails, however it has ended, unless an operator discards the data.

mod sized;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use ramkeep_backup::FramesError;
use ramkeep_backup::shell::{BackupService, OpenError, Stock, remove_unused_frames, superblock};
use ramkeep_cluster::{Announcement, ProcessRole};
use ramkeep_command_runtime::StopSignal;
use ramkeep_command_runtime::connect::{self, DEFAULT_COORDINATORS};
use ramkeep_command_runtime::sizing::Budget;
use ramkeep_command_runtime::{
    CredentialArgs, DiskArgs, Failure, Printer, ResourceArgs, Size, SizeOrAuto, StopSignals,
    machine, runtime, units,
};
use ramkeep_rpc::{
    Address, BindError, Identity, ProcessHealth, Router, Serving, StopRequests, WorkerPool, clock,
};
use ramkeep_server::core::ServerEnd;
use ramkeep_server::shell::ServerShell;
use ramkeep_wire::coordinator::{Domain, Refused, Roles, Settings};
use ramkeep_wire::limits::MIN_SEGMENT_SIZE;
use ramkeep_wire::ram::RamLimits;
use ramkeep_wire::stop::{StopTerms, Storage};
use rustix::process::Signal;
use tokio::task::JoinHandle;

use self::sized::SizedServer;
use crate::http::{HttpArgs, Leader, ServerSite};
use crate::instances::{self, Instance, directories, supervisor};
use crate::process::sealing::Sealer;
use crate::process::staying_stopped::{self, StayStoppedArgs};
use crate::process::stopping::{self, StopCause};
use crate::process::systemd::{self, ChildNews};
use crate::process::{self, addresses, data_watch, growth, known_coordinators};

#[derive(Clone, Debug, Args)]
pub(crate) struct ServerArgs {
    /// Where to listen, as host:port or unix:/path,...; the first is for clients
    #[arg(long, value_delimiter = ',', value_name = "ADDRESSES", required = true)]
    listen: Vec<Address>,
    /// Where others reach the first address of --listen, as host:port; port 0 is the port of
    /// --listen [default: that address; for 0.0.0.0, the local address of the route to the
    /// coordinators]
    #[arg(long, value_name = "ADDRESS", value_parser = addresses::advertise)]
    advertise: Option<Address>,
    /// The cluster's coordinators, as host:port,... [default: 127.0.0.1:7100 to 7102]
    #[arg(long, value_delimiter = ',', value_name = "ADDRESSES")]
    coordinators: Option<Vec<String>>,
    /// Directory of the frames; its replicas outlive the process
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// All the RAM that this process and its instances may take, their replicas included. The other sizes follow from
    /// it. auto: the cgroup's limit, or most of the machine [default: auto for a new --data directory, which keeps that size]
    #[arg(long, value_name = "SIZE")]
    ram: Option<SizeOrAuto>,
    /// Memory of the master, for its log and index [default: what --ram leaves]
    #[arg(long)]
    memory: Option<Size>,
    #[command(flatten)]
    resources: ResourceArgs,
    /// Run this many servers, which share --ram, --memory, --replica-memory and --frames. Their ports
    /// count up. auto: one for every four cores
    #[arg(long, value_name = "N", default_value = "1", value_parser = instances::count)]
    instances: u16,
    /// Be this one of the servers of --instances
    #[arg(long, hide = true)]
    instance: Option<Instance>,
    /// The size that the instances share
    #[arg(long, hide = true)]
    budget: Option<Budget>,
    /// The cluster's --segment-size and --replicas, which an earlier start has learned
    #[arg(long, hide = true, overrides_with = "learned_segment_size")]
    learned_segment_size: Option<u32>,
    #[arg(long, hide = true, overrides_with = "learned_replicas")]
    learned_replicas: Option<u8>,
    /// Run only a backup
    #[arg(long, conflicts_with = "no_backup")]
    no_master: bool,
    /// Run only a master
    #[arg(long)]
    no_backup: bool,
    /// How many replicas of segments the backup can hold [default: for each segment of --memory, two for
    /// each replica; four with --memory alone]
    #[arg(long)]
    frames: Option<u32>,
    /// The segment size of a new --data directory [default: the cluster's]
    #[arg(long, value_parser = units::segment_size)]
    segment_size: Option<u32>,
    /// Servers that may fail together, such as a rack or a zone. Copies go to different domains
    /// [default: this machine]
    #[arg(long, value_name = "NAME", value_parser = domain)]
    domain: Option<String>,
    #[command(flatten)]
    disk: DiskArgs,
    #[command(flatten)]
    http: HttpArgs,
    #[command(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    stop: StayStoppedArgs,
    /// Exit when the process with this id exits
    #[arg(long, hide = true)]
    parent: Option<i32>,
}

impl ServerArgs {
    /// Rejects inconsistent flags.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let count = self.instances;
        let last = Instance { number: count, count, parent: 0 };
        let own = if count > 1 { &self.of_instance(last)? } else { self };
        let checked = if self.no_backup { Ok(()) } else { own.disk.check(own.own_segment_size()) };
        checked.map_err(|it| {
            if count > 1 { it.within(format_args!("each of {count} instances")) } else { it }
        })
    }

    /// The flags of one of several servers. Its share of `--ram` and `--memory` comes from the [`Budget`].
    fn of_instance(&self, instance: Instance) -> Result<Self, Failure> {
        let mut own = self.clone();
        own.listen = self.listen.iter().map(|it| instance.address(it)).collect::<Result<_, _>>()?;
        own.advertise = self.advertise.as_ref().map(|it| instance.address(it)).transpose()?;
        own.http.count_up(instance)?;
        own.data = directories::of_instance(&self.data, instance.number);
        if let Some(SizeOrAuto::Size(size)) = &mut own.disk.replica_memory {
            size.0 /= u64::from(instance.count);
        }
        own.frames = self.frames.map(|frames| frames / u32::from(instance.count));
        Ok(Self { instances: 1, parent: Some(instance.parent), ..own })
    }

    fn roles(&self) -> Roles {
        Roles { master: !self.no_master, backup: !self.no_backup }
    }

    fn role(&self) -> ProcessRole {
        if self.no_master { ProcessRole::Backup } else { ProcessRole::Server }
    }

    /// The addresses that this server advertises for these listeners.
    fn advertised(&self, listening: &[Serving]) -> Result<Vec<String>, Failure> {
        let coordinators = self.coordinators()?;
        let mut given = self.advertise.clone();
        let advertised =
            listening.iter().map(Serving::address).map(|own| match (given.take(), own) {
                (Some(Address::Tcp { host, port: 0 }), &Address::Tcp { port, .. }) => {
                    Ok(Address::Tcp { host, port })
                }
                (Some(given), _) => Ok(given),
                (None, _) => addresses::reachable(own, &coordinators),
            });
        advertised.map(|result| result.map(|address| address.to_string())).collect()
    }

    /// The coordinators of the flag, and then those that the directory remembers.
    fn coordinators(&self) -> Result<Vec<Address>, Failure> {
        let mut all = self.given_coordinators()?;
        all.extend(known_coordinators::read(&self.data, &all));
        Ok(all)
    }

    fn given_coordinators(&self) -> Result<Vec<Address>, Failure> {
        let usual = || DEFAULT_COORDINATORS.map(str::to_owned).to_vec();
        connect::parse(&self.coordinators.clone().unwrap_or_else(usual))
    }

    /// The size of this server's segments: that of its directory, of the flag, or of its cluster.
    fn own_segment_size(&self) -> u32 {
        let stored = self.used_geometry().map(|found| found.segment_size());
        stored
            .or(self.segment_size)
            .or(self.learned_segment_size)
            .unwrap_or(MIN_SEGMENT_SIZE as u32)
    }

    /// Creates the sealer, and registers the disk report and the handler of stop requests.
    fn sealer(&self, backup: Option<BackupService>, identity: Identity) -> Result<Sealer, Failure> {
        let mut storage = Storage::Nothing;
        if let Some(backup) = backup.clone() {
            ProcessHealth::report_disk(move || backup.disk_report());
            storage = stopping::storage(&self.data);
        }
        let longest_seal = self.disk.longest_seal().as_micros();
        let requests = StopRequests::accept(StopTerms {
            storage,
            longest_seal_us: u64::try_from(longest_seal).unwrap_or(u64::MAX),
        });
        Ok(Sealer { backup, storage, requests, coordinators: self.coordinators()?, identity })
    }
}

fn domain(name: &str) -> Result<String, String> {
    Domain::check_name(name).map(|()| name.to_owned())
}

/// Runs a server, one of several, or their parent.
pub(crate) fn run(args: &ServerArgs, output: Printer) -> Result<(), Failure> {
    if let Some(instance) = args.instance {
        systemd::report_to_parent();
        return run_server(&args.of_instance(instance)?, output);
    }
    if !args.no_backup {
        directories::check(&args.data, args.instances)?;
    }
    if args.instances == 1 {
        let data = directories::of_lone_server(&args.data);
        return run_server(&ServerArgs { data, ..args.clone() }, output);
    }
    args.check()?;
    let all = Instance::all(args.instances).map(|instance| args.of_instance(instance));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    let (all, budget, _claim) = args.size(&all)?;
    if !args.no_master {
        let memory = all.iter().map(SizedServer::master_memory).sum();
        let segment_size = all[0].args.own_segment_size();
        instances::warn_of_reserves(args.instances, memory, args.memory.is_some(), segment_size);
    }
    sized::check_machine(args, &all);
    if let Some(parent) = args.parent {
        process::die_with(parent, Signal::KILL)?;
    }
    runtime::block_on(async {
        supervisor::run(args.instances, &budget, &mut StopSignals::listen()?).await
    })
}

/// Runs a server until it is stopped. A server that is declared crashed restarts.
fn run_server(args: &ServerArgs, output: Printer) -> Result<(), Failure> {
    let runtime = runtime::current_thread()?;
    let mut signals = runtime.block_on(async { StopSignals::listen() })?;
    if let Some(parent) = args.parent {
        process::die_with(parent, Signal::KILL)?;
    }
    if args.stop.is_stopped {
        return runtime.block_on(staying_stopped::wait(
            &args.http,
            &args.credentials,
            &mut signals,
        ));
    }
    args.check()?;
    let (servers, _, _claim) = args.size(std::slice::from_ref(args))?;
    let server = &servers[0];
    server.log_size();
    process::reserve_files_for_listeners(args.listen.len() as u64);
    ramkeep_memory::release_large_buffers_on_free();
    let pool = WorkerPool::start(args.resources.workers.into(), args.resources.poll)
        .map_err(|error| Failure::new(format_args!("cannot start worker threads: {error}")))?
        .with_limits(RamLimits::for_memory(server.master_memory()));
    let ended = runtime.block_on(serve_and_seal(server, &pool, &mut signals, output));
    if stopping::is_requested() {
        stopping::leave_to_exit(pool);
        systemd::tell_parent(&ChildNews::Shutdown);
        return runtime.block_on(args.stop.after_shutdown(ended.map(drop), &mut signals));
    }
    pool.shutdown();
    match ended? {
        ServerExit::Stopped(_) => Ok(()),
        ServerExit::Crashed { end, sealed } => {
            let why = format!("{end}; joining again as a new one");
            runtime.block_on(process::reexec(&mut signals, &why, &[])).and(sealed)
        }
        ServerExit::WrongSize(Settings { segment_size, replicas, .. }) => {
            let segment = Size(segment_size.into());
            let why = format!(
                "the cluster has --segment-size {segment} and --replicas {replicas}; starting again with sizes for those"
            );
            let learned = [
                format!("--learned-segment-size={segment_size}"),
                format!("--learned-replicas={replicas}"),
            ];
            runtime.block_on(process::reexec(
                &mut signals,
                &why,
                &learned.each_ref().map(String::as_str),
            ))
        }
    }
}

/// Why a server has ended.
enum ServerExit {
    /// A signal or an operator stopped the server.
    Stopped(StopCause),
    /// The coordinators declared the server crashed. It joins again also if the seal has failed, because
    /// its frames may still be read.
    Crashed { end: ServerEnd, sealed: Result<(), Failure> },
    /// The server was sized for other settings than these of its cluster, and has not joined.
    WrongSize(Settings),
}

#[derive(Default)]
struct StartProgress {
    listening: Vec<Serving>,
    has_joined: bool,
    shell: Option<Arc<ServerShell>>,
}

async fn serve_and_seal(
    server: &SizedServer<'_>,
    pool: &WorkerPool,
    signals: &mut StopSignals,
    output: Printer,
) -> Result<ServerExit, Failure> {
    let args = server.args;
    let identity = args.credentials.watched_identity()?;
    let (backup, early) = open_backup(server, signals).await?;
    let sealer = args.sealer(backup, identity)?;
    let mut progress = StartProgress::default();
    let ended = match early {
        Some(cause) => Ok(ServerExit::Stopped(cause)),
        None => tokio::select! {
            biased;
            cause = StopCause::next(signals, sealer.requests) => Ok(ServerExit::Stopped(cause)),
            ended = serve(server, pool, &sealer, &mut progress, output) => ended,
        },
    };
    let (cause, ended) = match ended {
        Ok(ServerExit::Stopped(cause)) => (cause, Ok(())),
        ended => {
            let ended = seal_after_end(ended, &sealer, &mut progress).await;
            match (StopCause::pending(signals).await, ended) {
                (None, ended) => return ended,
                (Some(cause), Ok(ServerExit::Crashed { sealed, .. })) => (cause, sealed),
                (Some(cause), ended) => (cause, ended.map(drop)),
            }
        }
    };
    let stopped = stop(cause, &sealer, progress, ended).await;
    match stopped {
        // The operator has the failure in the answer. A service manager would undo the shutdown.
        Err(failure) if sealer.requests.discards() => tracing::warn!("{failure}"),
        stopped => stopped?,
    }
    Ok(ServerExit::Stopped(cause))
}

/// Seals a server that has ended by itself. It fails if its log is lost (invariant 5).
async fn seal_after_end(
    ended: Result<ServerExit, Failure>,
    sealer: &Sealer,
    progress: &mut StartProgress,
) -> Result<ServerExit, Failure> {
    // A directory that the cluster has refused may be a copy, which must not establish a log's end.
    let Some(shell) = progress.shell.take_if(|_| progress.has_joined) else {
        return ended;
    };
    let last = shell.begin_stop().await;
    let must_save = last.as_ref().is_some_and(|last| last.unsaved_objects().is_some());
    let sealed = sealer.seal(async { last }).await.map(drop);
    match (ended, sealed) {
        (_, Err(failure)) if must_save => Err(failure),
        (ended, sealed) => {
            let sealed = sealed.inspect_err(|failure| tracing::error!("{failure}"));
            ended.map(|exit| match exit {
                ServerExit::Crashed { end, .. } => ServerExit::Crashed { end, sealed },
                other @ (ServerExit::Stopped(_) | ServerExit::WrongSize(_)) => other,
            })
        }
    }
}

/// Seals, saves the last copies, and leaves the cluster. `ended` says whether the server has failed already.
async fn stop(
    cause: StopCause,
    sealer: &Sealer,
    progress: StartProgress,
    ended: Result<(), Failure>,
) -> Result<(), Failure> {
    let StartProgress { mut listening, shell, .. } = progress;
    systemd::status("sealing its replicas");
    // With SIGPWR or `ramkeep shutdown`, no other server is meant to take over.
    let stops_alone = matches!(cause, StopCause::Signal(signal) if signal != StopSignal::Power);
    // A sealed backup holds up the writes of other masters until its server has left.
    if let Some(shell) = shell.as_ref().filter(|_| stops_alone) {
        shell.prepare_stop().await;
    }
    let (found, last) = tokio::sync::oneshot::channel();
    let leaving = async {
        let Some(shell) = &shell else { return drop(found) };
        // This comes first, because a server that has left loses sight of its backups.
        let _ = found.send(shell.begin_stop().await);
        if stops_alone && shell.leave() {
            close(&mut listening).await;
            shell.until_left().await;
        }
    };
    let last = async { last.await.ok()? };
    let ((), sealed) = tokio::join!(leaving, sealer.stop(cause, last, ended));
    if stopping::is_requested() {
        sealer.requests.until_confirmed().await;
    } else {
        close(&mut listening).await;
    }
    sealed
}

/// The master is fenced, so no pending write is worth waiting for. Its client asks the next master.
async fn close(listening: &mut Vec<Serving>) {
    for listener in listening.drain(..) {
        listener.stop(Duration::ZERO).await;
    }
}

/// Joins the cluster, and waits until the server ends by itself. It runs on if this is dropped.
async fn serve(
    server: &SizedServer<'_>,
    pool: &WorkerPool,
    sealer: &Sealer,
    progress: &mut StartProgress,
    output: Printer,
) -> Result<ServerExit, Failure> {
    let args = server.args;
    let backup = sealer.backup.clone();
    let identity = &sealer.identity;
    let shell = ServerShell::new(server.options()?, backup, identity.clone(), pool.first_worker())
        .map_err(Failure::new)?;
    progress.shell = Some(shell.clone());
    progress.listening = listen(args, pool, identity, &shell.router())?;
    let addresses = args.advertised(&progress.listening)?;
    if let Some((first, advertised)) = progress.listening.first().zip(args.advertise.as_ref()) {
        addresses::warn_of_other_family(first.address(), advertised);
    }
    let http = serve_http(args, &shell, identity)?;
    process::report_machine(args.listen.len() as u64, server.ram_bound());
    // A parent checks the machine once for all its children.
    if args.parent.is_none() {
        sized::check_machine(args, std::slice::from_ref(server));
    }
    // Ready before it joins, so that the start does not time out while no coordinator leads.
    systemd::ready("waiting for the coordinators");
    let mut running = pool.runtime().spawn(shell.clone().run(addresses.clone()));
    let id = tokio::select! {
        id = shell.joined() => id,
        ended = end_of(server, &mut running) => return ended,
    };
    progress.has_joined = true;
    systemd::tell_parent(&ChildNews::Joined);
    if !args.no_backup {
        known_coordinators::keep(&args.data, args.given_coordinators()?, Arc::downgrade(&shell));
    }
    systemd::status(&format!("serving as server {}", id.0));
    let announcement = Announcement {
        role: args.role(),
        id: id.0,
        pid: std::process::id(),
        address: addresses.into_iter().next().unwrap_or_default(),
        http,
    };
    // The server has already joined, so a closed standard output must not end it.
    drop(output.line(announcement.text(), &announcement.json()));
    end_of(server, &mut running).await
}

/// Adds the master's traffic to the reports, and serves `--http`. Returns the bound address.
fn serve_http(
    args: &ServerArgs,
    shell: &Arc<ServerShell>,
    identity: &Identity,
) -> Result<Option<SocketAddr>, Failure> {
    let weak = Arc::downgrade(shell);
    ProcessHealth::report_traffic(move || Some(weak.upgrade()?.plane()?.traffic()));
    let Some(port) = args.http.bind(identity)? else {
        return Ok(None);
    };
    let shell = shell.clone();
    let identity = identity.clone();
    let coordinators = Vec::from_iter(args.coordinators()?.iter().map(Address::to_string));
    let client_identity = args.credentials.identity()?;
    let site = move || ServerSite {
        started_as: Default::default(),
        shell,
        identity,
        leader: Leader::new(&coordinators, client_identity),
    };
    port.serve(site).map(Some)
}

/// Waits until the server ends by itself, and returns why.
async fn end_of(
    server: &SizedServer<'_>,
    running: &mut JoinHandle<ServerEnd>,
) -> Result<ServerExit, Failure> {
    match running.await {
        Ok(end @ ServerEnd::Crashed) => Ok(ServerExit::Crashed { end, sealed: Ok(()) }),
        Ok(ServerEnd::OtherSettings(settings)) => Ok(ServerExit::WrongSize(settings)),
        Ok(ServerEnd::Memory(error)) => {
            let memory = Size(server.sizes.memory);
            Err(Failure::usage(format_args!("--memory {memory}: {error}")))
        }
        Ok(end) => {
            if is_about_directory(&end) {
                systemd::tell_parent(&ChildNews::UnusableDirectory);
            }
            Err(Failure::new(end))
        }
        Err(_) => Err(Failure::new("the server's workers have ended")),
    }
}

/// Whether a server with the same settings and another directory could have joined.
fn is_about_directory(end: &ServerEnd) -> bool {
    match end {
        // A new directory has the size of --segment-size.
        ServerEnd::Frames(FramesError::SegmentSize { .. }) => false,
        ServerEnd::Frames(_)
        | ServerEnd::Diverged
        | ServerEnd::Refused(
            Refused::Claimed { .. } | Refused::Named { .. } | Refused::Invalid(_),
        ) => true,
        _ => false,
    }
}

/// Opens the frames. If a signal ends the wait for their growth, opens them as they are, and returns
/// the signal too.
async fn open_backup(
    server: &SizedServer<'_>,
    signals: &mut StopSignals,
) -> Result<(Option<BackupService>, Option<StopCause>), Failure> {
    let args = server.args;
    if args.no_backup {
        return Ok((None, None));
    }
    let mut geometry = server.geometry()?;
    let size = Size(geometry.file_len() as u64);
    if let Some(limit) = machine::file_limit().filter(|limit| *limit < size) {
        return Err(Failure::usage(format_args!(
            "the frames need a file of {size}, but `ulimit -f` allows {limit}: raise that limit"
        )));
    }
    let is_held = |error: &_| matches!(error, OpenError::InUse(_));
    let remove = || remove_unused_frames(&args.data, geometry);
    if let Err(error) = machine::retry_until_released(remove, is_held) {
        // The opening below then fails, and names the cause.
        tracing::debug!(%error, "cannot remove frames that have never joined a cluster");
    }
    let mut early = None;
    if let Some(found) = superblock(&args.data) {
        let coordinators = args.coordinators()?;
        let identity = args.credentials.identity()?;
        tokio::select! {
            () = growth::until_safe(&found, geometry, &coordinators, &identity) => {}
            signal = signals.next() => {
                // The frames must still be opened to be sealed, but they must not grow.
                (geometry, early) = (found.geometry, Some(StopCause::Signal(signal)));
            }
        }
    }
    let stock = if server.prefaults() { Stock::AtOnce } else { Stock::ByUse };
    let open =
        || BackupService::open(&args.data, geometry, clock::now(), stock, server.disk_options());
    let backup = machine::retry_until_released(open, is_held).map_err(|error| {
        systemd::tell_parent(&ChildNews::UnusableDirectory);
        open_failure(args, &error)
    })?;
    backup.want_frames(server.wanted_frames());
    server.record_size();
    data_watch::of_server(&args.data);
    Ok((Some(backup), early))
}

/// Explains why the frames do not open. Without a cluster, nobody knows whether they hold a last copy.
fn open_failure(args: &ServerArgs, error: &OpenError) -> Failure {
    let failure = Failure::new(format_args!("cannot open the frames: {error}"));
    match error {
        OpenError::File { .. } | OpenError::Io { .. } if superblock(&args.data).is_some() => {
            failure.because(
                "if the disk has failed, copy the directory to a good one, and start with the copy",
            )
        }
        _ => failure,
    }
}

fn listen(
    args: &ServerArgs,
    pool: &WorkerPool,
    identity: &Identity,
    router: &Router,
) -> Result<Vec<Serving>, Failure> {
    // After a quick restart, the previous process may still hold the port.
    let is_held = |why: &_| matches!(why, BindError::Io { error, .. } if machine::is_taken(error));
    let serve =
        |at| machine::retry_until_released(|| pool.serve(&at, identity, router.clone()), is_held);
    let listening = args.listen.iter().map(addresses::to_bind).map(serve);
    listening.map(|listener| Ok(pool.offer_transports(listener?))).collect()
}
