//! Plans the processes of `up` before any starts: ports, directories, frames and arguments.
//!
//! # Invariants
//! 1. A coordinator gets exactly the requested port, or no process starts.
//! 2. Every coordinator and server has a directory of its own.
//! 3. The backups together have frames for every copy of every master's memory, with room to spare
//!    for copies that are unevenly spread.
//! 4. A flag that the previous release lacks is passed only on request: `drill upgrade` starts that
//!    release from the same plan.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::Path;

use paxos::limits::GROUP_SIZES;
use ramkeep_backup::shell;
use ramkeep_cluster::{
    ClusterDirectory, ClusterError, ClusterPlan, Namespace, Planned, ProcessRole,
};
use ramkeep_coordinator::shell::files;
use ramkeep_wire::Role;
use ramkeep_wire::limits::{MAX_REPLICAS, segment_size_for};
use ramkeep_wire::plural;

use super::args::UpArgs;
use super::ports::{coordinator_ports, server_ports};
use crate::credentials::CredentialArgs;
use crate::failure::Failure;
use crate::global::{Global, LogFormat};
use crate::sizing::{ServerShape, coordinator_bound};
use crate::units::Size;
use crate::{authority, machine};

/// Maximum number of processes of each kind.
const MAX_PROCESSES: u32 = 64;
/// Frames beyond an even spread of the copies.
const SPARE_FRAMES: u64 = 32;

/// Where a process runs and listens.
#[derive(Clone, Debug)]
pub struct Host {
    /// The address to listen on.
    pub ip: Ipv4Addr,
    /// The network namespace. `None` for that of the parent.
    pub namespace: Option<Namespace>,
}

impl Host {
    /// This machine, not reachable from others.
    const LOOPBACK: Self = Self { ip: Ipv4Addr::LOCALHOST, namespace: None };
}

/// Checks the flags and creates the directories. `hosts` says where the processes run,
/// coordinators first. Processes without a host run on loopback.
pub fn plan_cluster(
    args: &UpArgs,
    global: &Global,
    hosts: &[Host],
) -> Result<ClusterPlan, Failure> {
    check(args)?;
    check_process_counts(args)?;
    let coordinator_ports = coordinator_ports(args)?;
    let server_ports = server_ports(args)?;
    let root = ClusterDirectory::open(args.data.as_deref(), bytes_of_frames(args))?;
    let mut hosts = hosts.iter().cloned().chain(std::iter::repeat(Host::LOOPBACK));
    let coordinator_at: Vec<(u32, Host, u16)> = (1..)
        .zip(hosts.by_ref())
        .zip(coordinator_ports)
        .map(|((id, host), port)| (id, host, port))
        .collect();
    let peers = peers(&coordinator_at);
    let makes = is_new_cluster(args)?;
    let common = |role, name: String, host| planned(args, global, role, &name, host, &root);
    let mut coordinators = Vec::new();
    for (id, host, port) in coordinator_at {
        let name = format!("coordinator-{id}");
        let mut coordinator = common(Role::Coordinator, name, host.namespace)?;
        coordinator
            .switch("--new-cluster", makes)
            .flag("--listen", format!("{}:{port}", host.ip))
            .flag("--id", id.to_string())
            .flag("--peers", &peers);
        args.settings.pass_to(&mut coordinator, makes);
        coordinators.push(coordinator);
    }
    let masters = (1..=args.servers).map(|n| (ProcessRole::Server, n));
    let backups = (1..=args.backups).map(|n| (ProcessRole::Backup, n));
    let mut servers = Vec::new();
    for ((role, n), (host, port)) in masters.chain(backups).zip(hosts.zip(server_ports)) {
        let name = format!("{}-{n}", role.name());
        let mut server = common(Role::Server, name, host.namespace.clone())?;
        server
            .flag("--listen", format!("{}:{port}", host.ip))
            .switch("--no-master", role == ProcessRole::Backup);
        add_server_flags(args, &mut server);
        servers.push(server);
    }
    warn_about_resources(args, &servers[0].directory);
    let own = credentials(args, Role::Operator, "operator", &root)?;
    Ok(ClusterPlan {
        coordinators,
        servers,
        fronts: Vec::new(),
        identity: Box::new(move || own.identity().map_err(ClusterError::new)),
        directory: root,
    })
}

/// Plans a front for Redis clients on a port of loopback.
pub fn plan_front(
    args: &UpArgs,
    global: &Global,
    port: u16,
    plan: &mut ClusterPlan,
) -> Result<(), Failure> {
    if port != 0 {
        machine::await_port((Ipv4Addr::LOCALHOST, port).into()).map_err(|error| {
            Failure::new(format_args!("cannot listen on port {port}: {error}; stop the Redis there, or choose another with --resp-port"))
        })?;
    }
    let name = format!("resp-{}", plan.fronts.len() + 1);
    let mut front = planned(args, global, Role::Operator, &name, None, &plan.directory)?;
    front
        .flag("--listen", format!("{}:{port}", Ipv4Addr::LOCALHOST))
        .flag("--transport", args.transport.to_string());
    plan.fronts.push(front);
    Ok(())
}

/// Adds the flags that all servers and backups share.
fn add_server_flags(args: &UpArgs, server: &mut Planned) {
    server
        .flag("--transport", args.transport.to_string())
        .flag("--memory", args.memory.0.to_string())
        .flag("--frames", frames_per_backup(args).to_string());
    args.resources.pass_to(server);
    for (flag, value) in args.disk.changed() {
        server.flag(flag, value);
    }
    if args.data.is_some() && !machine::is_in_memory(&server.directory) {
        server.longest_seal = args.disk.longest_seal();
    }
}

/// Warns once for all children if memory or disk space is short. `frames` is a server's directory.
fn warn_about_resources(args: &UpArgs, frames: &Path) {
    let backups = u64::from(args.servers + args.backups);
    let has_tls = args.encrypt;
    let segment_size = u64::from(segment_size(args));
    let server = ServerShape {
        frames: Some((bytes_of_frames(args) / backups.max(1)).div_ceil(segment_size)),
        is_in_memory: machine::is_in_memory(frames),
        workers: args.resources.workers.into(),
        has_tls,
        ..ServerShape::usual(segment_size)
    };
    let sizes = server.with_memory(args.memory.0);
    let bounds = [
        (server.bound(&sizes), args.servers),
        (ServerShape { has_master: false, ..server }.bound(&sizes), args.backups),
        (coordinator_bound(has_tls), args.coordinators),
    ];
    let bounds = bounds.map(|(bound, count)| bound.saturating_mul(count.into()));
    let bound = Size(bounds.into_iter().fold(0, u64::saturating_add));
    machine::check_capacity(bound, Size(bytes_of_frames(args)), frames);
    match &args.data {
        Some(data) => args.disk.warn_if_in_memory(data),
        None if machine::is_in_memory(frames) => {
            args.disk.warn_of_no_effect("the frames are on no disk without --data");
        }
        None => {}
    }
}

/// Refuses to start fewer processes than `--data` has directories for. The cluster would wait for
/// the missing ones.
fn check_process_counts(args: &UpArgs) -> Result<(), Failure> {
    let Some(data) = &args.data else {
        return Ok(());
    };
    for (role, asked) in
        [("coordinator", args.coordinators), ("server", args.servers), ("backup", args.backups)]
    {
        let exists = |n: &u32| data.join(format!("{role}-{n}")).is_dir();
        if let Some(had) = (asked + 1..=MAX_PROCESSES).rfind(exists) {
            return Err(Failure::usage(format_args!(
                "the cluster in {} has {}, not {asked}: give --{role}s {had}",
                data.display(),
                plural::count(had, role)
            )));
        }
    }
    Ok(())
}

/// A process with its directory, and with the flags that all roles share. `Role::Operator` plans
/// a front, which runs with that role.
fn planned(
    args: &UpArgs,
    global: &Global,
    role: Role,
    name: &str,
    namespace: Option<Namespace>,
    root: &ClusterDirectory,
) -> Result<Planned, Failure> {
    let command = match role {
        Role::Coordinator => "coordinator",
        Role::Operator => "resp",
        _ => "server",
    };
    let mut process = Planned { namespace, ..Planned::new(command) };
    let credentials = credentials(args, role, name, root)?;
    if role != Role::Operator {
        process.directory = root.directory(name)?;
        process
            .flag("--data", process.directory.clone())
            .flag("--segment-size", segment_size(args).to_string());
    }
    process
        .switch("--text-errors", !global.json)
        .switch("--verbose", global.verbose)
        .switch("--log-format=json", global.log_format == LogFormat::Json)
        .optional("--trace", global.trace.as_ref())
        .switch("--core-dumps", global.core_dumps)
        .optional("--key-file", credentials.key_file)
        .optional("--certificate", credentials.certificate)
        .switch("--encrypt", credentials.encrypt)
        .switch("--insecure", credentials.insecure);
    Ok(process)
}

/// The credentials of a process: a new certificate if there is an authority, or else the key.
fn credentials(
    args: &UpArgs,
    role: Role,
    name: &str,
    root: &ClusterDirectory,
) -> Result<CredentialArgs, Failure> {
    /// Days of validity. Every start of the cluster issues new certificates.
    const VALIDITY_DAYS: u32 = 3_650;
    let certificate = match &args.authority {
        Some(authority) => {
            let directory = root.directory("certificates")?.join(name);
            if directory.exists() {
                std::fs::remove_dir_all(&directory)
                    .map_err(|error| Failure::new(error).within(directory.display()))?;
            }
            authority::certify(authority, role, name, VALIDITY_DAYS, &directory)?;
            Some(directory)
        }
        None => None,
    };
    Ok(CredentialArgs {
        key_file: args.key_file.clone(),
        certificate,
        encrypt: args.encrypt,
        insecure: args.insecure,
        transport: args.transport,
    })
}

/// Validates the process counts, the replica count and the sizes.
pub fn check(args: &UpArgs) -> Result<(), Failure> {
    if !GROUP_SIZES.contains(&(args.coordinators as usize)) {
        return Err(Failure::usage(format_args!(
            "--coordinators {}: a group has 1, 3 or 5",
            args.coordinators
        )));
    }
    if !(1..=MAX_PROCESSES).contains(&args.servers.max(args.backups)) {
        return Err(Failure::usage(format_args!(
            "a cluster has 1 to {MAX_PROCESSES} servers and at most as many further backups"
        )));
    }
    args.settings.min_replicas()?;
    if usize::from(args.settings.replicas) > MAX_REPLICAS {
        return Err(Failure::usage(format_args!(
            "--replicas {}: at most {MAX_REPLICAS} copies are kept",
            args.settings.replicas
        )));
    }
    // A master never keeps its own copies.
    let others = args.servers.saturating_sub(1) + args.backups;
    if args.servers > 0 && u32::from(args.settings.replicas) > others {
        return Err(Failure::usage(format_args!(
            "too few servers for {} of each write, because each master has {} to keep copies on: \
             raise --servers or --backups, or use --replicas {others}",
            plural::count_with(args.settings.replicas, "copy", "copies"),
            plural::count(others, "other server")
        )));
    }
    args.disk.check(segment_size(args))
}

/// The value of `--peers`.
fn peers(coordinators: &[(u32, Host, u16)]) -> String {
    let peers = coordinators.iter();
    let peers = peers.map(|(id, host, port)| format!("{id}={}:{port}", host.ip));
    peers.collect::<Vec<_>>().join(",")
}

/// The segment size of the existing cluster, or else a size that suits the masters' memory.
fn segment_size(args: &UpArgs) -> u32 {
    let processes = ["server-1", "backup-1"];
    let mut known = processes.iter().filter_map(|process| {
        let directory = args.data.as_ref()?.join(process);
        shell::geometry(&directory)
    });
    let size = known.next().map(|found| found.segment_size());
    size.unwrap_or(segment_size_for(args.memory.0))
}

/// Frames per backup. A quarter is reserved for recoveries. The rest holds 1.5 times an even share
/// of all copies.
fn frames_per_backup(args: &UpArgs) -> u64 {
    let segments = args.memory.0.div_ceil(segment_size(args).into());
    let copies = segments * u64::from(args.settings.replicas) * u64::from(args.servers);
    let even = copies.div_ceil(u64::from((args.servers + args.backups).max(1)));
    2 * even + SPARE_FRAMES
}

/// Whether the cluster is new: all coordinators' journals are empty. Frames without any journal are
/// an error unless `--new-cluster` is given.
fn is_new_cluster(args: &UpArgs) -> Result<bool, Failure> {
    let Some(data) = &args.data else {
        return Ok(true);
    };
    let unreadable = |error: std::io::Error| {
        Failure::new(format_args!("cannot read {}: {error}", data.display()))
    };
    let entries = match std::fs::read_dir(data) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        entries => entries.map_err(unreadable)?,
    };
    let mut journals = false;
    let mut frames = false;
    for entry in entries {
        let path = entry.map_err(unreadable)?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        match name.and_then(|name| name.split_once('-')) {
            Some(("coordinator", _)) => {
                journals |= !files::is_blank(&path).map_err(Failure::new)?;
            }
            Some(("server" | "backup", _)) => {
                frames |= std::fs::read_dir(&path).map_err(unreadable)?.next().is_some();
            }
            _ => {}
        }
    }
    if frames && !journals && !args.new_cluster {
        return Err(Failure::new(format_args!(
            "{0} holds servers' frames, but no coordinator's journal: what they knew of the cluster is not \
             there. Put {0}/coordinator-1 and the others back from a copy; or, to give up what the frames \
             hold, empty {0}/server-1 and the others and start with --new-cluster",
            data.display()
        )));
    }
    Ok(!journals)
}

/// Bytes that the frames take when all masters are full.
fn bytes_of_frames(args: &UpArgs) -> u64 {
    let copies = args.memory.0 * u64::from(args.settings.replicas) * u64::from(args.servers);
    copies + u64::from(segment_size(args)) * u64::from(args.servers + args.backups)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn args(line: &str) -> UpArgs {
        #[derive(Parser)]
        struct Only {
            #[command(flatten)]
            up: UpArgs,
        }
        Only::parse_from(std::iter::once("up").chain(line.split_whitespace())).up
    }

    #[test]
    fn more_copies_than_other_processes_are_refused() {
        assert!(check(&args("--servers 3 --replicas 2")).is_ok());
        assert!(matches!(check(&args("--servers 2 --replicas 2")), Err(Failure::Usage(_))));
        assert!(check(&args("--servers 1 --backups 2 --replicas 2")).is_ok());
        assert!(check(&args("--servers 1 --replicas 0")).is_ok());
    }

    #[test]
    fn counts_whose_sum_overflows_are_refused() {
        assert!(matches!(check(&args("--servers 4294967295 --backups 2")), Err(Failure::Usage(_))));
    }

    #[test]
    fn the_processes_get_the_settings_of_up() {
        let args = args("--port 0 --memory 64MiB --lease 3s --workers 2");
        let plan = plan_cluster(&args, &Global::default(), &[]).unwrap();
        let has = |process: &Planned, flag: [&str; 2]| {
            process.arguments.windows(2).any(|two| two == flag)
        };
        assert!(has(&plan.coordinators[0], ["--lease", "3s"]));
        assert!(has(&plan.coordinators[0], ["--backup-wait", "5s"]));
        assert!(has(&plan.servers[0], ["--workers", "2"]));
        assert!(!plan.coordinators[0].arguments.contains(&"--accept-power-loss".into()));
    }

    #[test]
    fn servers_get_a_time_for_scrubbing_unless_it_is_the_default() {
        let passed = |line: &str| {
            let plan = plan_cluster(&args(line), &Global::default(), &[]).unwrap();
            let mut pairs = plan.servers[0].arguments.windows(2);
            pairs.find(|two| two[0] == "--scrub-every").map(|two| two[1].clone())
        };
        assert_eq!(passed("--port 0 --memory 64MiB"), None);
        assert_eq!(passed("--port 0 --memory 64MiB --scrub-every 0"), Some("0s".into()));
    }

    #[test]
    fn a_group_has_one_three_or_five_coordinators() {
        for count in 0..7 {
            let args = args(&format!("--coordinators {count}"));
            assert_eq!(check(&args).is_ok(), [1, 3, 5].contains(&count), "{count}");
        }
    }

    #[test]
    fn frames_hold_every_copy_of_every_masters_memory() {
        for line in [
            "--servers 4",
            "--servers 1 --backups 2",
            "--servers 3 --replicas 1",
            "--servers 1 --backups 1 --replicas 1",
        ] {
            let args = args(line);
            let frames = frames_per_backup(&args) * u64::from(args.servers + args.backups);
            let kept = frames / 4;
            assert!(
                (frames - kept) * u64::from(segment_size(&args)) >= bytes_of_frames(&args),
                "{line}"
            );
        }
    }

    #[test]
    fn each_process_gets_a_directory_and_the_ports_are_apart() {
        let args = args("--port 0 --servers 2 --backups 1 --replicas 2 --memory 64MiB");
        let plan = plan_cluster(&args, &Global::default(), &[]).unwrap();
        let directories: std::collections::BTreeSet<_> = plan
            .coordinators
            .iter()
            .chain(&plan.servers)
            .filter_map(|planned| {
                let at = planned.arguments.iter().position(|argument| argument == "--data")?;
                planned.arguments.get(at + 1)
            })
            .collect();
        assert_eq!(directories.len(), 6);
        assert!(directories.iter().all(|directory| std::path::Path::new(directory).is_dir()));
        assert!(plan.servers[2].arguments.contains(&"--no-master".into()));
        let kept: Vec<_> = directories.into_iter().cloned().collect();
        drop(plan);
        assert!(kept.iter().all(|directory| !std::path::Path::new(directory).exists()));
    }
}
