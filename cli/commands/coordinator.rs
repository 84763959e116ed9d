//! `ramkeep coordinator`: runs a coordinator.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use paxos::limits::{GROUP_SIZES, Timing};
use ramkeep_cluster::{Announcement, ClusterEvent, ProcessRole};
use ramkeep_command_runtime::runtime::block_on;
use ramkeep_command_runtime::sizing::{RamSupply, coordinator_bound};
use ramkeep_command_runtime::{
    ClusterSettingArgs, CredentialArgs, Failure, FailureKind, Printer, Size, StopSignals, machine,
    units,
};
use ramkeep_coordinator::shell::files::FilesError;
use ramkeep_coordinator::shell::{Running, ShellConfig, ShellError};
use ramkeep_rpc::{Address, StopRequests};
use ramkeep_wire::coordinator::Settings;
use ramkeep_wire::limits::MIN_SEGMENT_SIZE;
use ramkeep_wire::stop::StopTerms;
use ramkeep_wire::{Party, PeerId};
use rustix::process::Signal;
use serde_json::json;

use super::replace::ReplaceArgs;
use super::rescue::RescueArgs;
use super::up::SHUT_DOWN;
use crate::http::{CoordinatorSite, HttpArgs, HttpPort};
use crate::process::staying_stopped::{self, StayStoppedArgs};
use crate::process::stopping::{self, StopCause};
use crate::process::{self, addresses, data_watch};
use crate::settings::cluster;

/// `coordinator`: run one, or replace one.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct CoordinatorArgs {
    #[command(subcommand)]
    action: Option<CoordinatorSubcommand>,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    credentials: CredentialArgs,
}

impl CoordinatorArgs {
    /// Validates the group and the durations.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.run.group()?;
        self.run.timing()?;
        self.run.settings().map(drop)
    }

    /// Whether the command runs a coordinator.
    pub(crate) fn serves(&self) -> bool {
        self.action.is_none()
    }
}

#[derive(Clone, Debug, Subcommand)]
enum CoordinatorSubcommand {
    /// Replace a lost coordinator with one that has asked to join
    Replace(ReplaceArgs),
    /// Rebuild the group from one coordinator's directory when the majority is permanently lost
    Rescue(RescueArgs),
}

#[derive(Clone, Debug, Args)]
struct RunArgs {
    /// Where to listen, as host:port or unix:/path
    #[arg(long, value_name = "ADDRESS", required = true)]
    listen: Option<Address>,
    /// Where others reach this coordinator, as host:port; port 0 is the port of --listen [default:
    /// --listen; for 0.0.0.0, its own address in --peers, or the one that leads to the peers]
    #[arg(long, value_name = "ADDRESS", value_parser = addresses::advertise)]
    advertise: Option<Address>,
    /// Directory of the journal; no other process may use it
    #[arg(long, value_name = "DIR", required = true)]
    data: Option<PathBuf>,
    /// The number of this coordinator in its group
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    id: u32,
    /// The group of 1, 3 or 5 coordinators, as ID=ADDRESS,... If this coordinator is not listed, it
    /// asks to join that group. Default: this coordinator alone
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = peer)]
    peers: Vec<(PeerId, Address)>,
    /// How long the leader may be silent before an election; use the same value everywhere
    #[arg(long, default_value = "250ms", value_parser = units::duration)]
    election_timeout: Duration,
    /// Make a new cluster if the directories of all coordinators are empty. Without this flag, a
    /// coordinator with an empty directory waits until its peers add it to their group
    #[arg(long)]
    new_cluster: bool,
    #[command(flatten)]
    cluster: ClusterSettingArgs,
    /// Size of a segment, the unit of cleaning and replication: 2MiB, 4MiB or 8MiB [default: what
    /// suits a server on this machine or in this cgroup; 2MiB if only this machine can connect]
    #[arg(long, value_parser = units::segment_size)]
    segment_size: Option<u32>,
    /// How often servers report
    #[arg(long, default_value = "100ms", value_parser = units::duration)]
    heartbeat: Duration,
    #[command(flatten)]
    http: HttpArgs,
    #[command(flatten)]
    stop: StayStoppedArgs,
    /// Exit when the process with this id exits
    #[arg(long, hide = true)]
    parent: Option<i32>,
}

fn peer(text: &str) -> Result<(PeerId, Address), String> {
    let (id, address) = text.split_once('=').ok_or("expected ID=ADDRESS")?;
    let id: u32 = id.parse().map_err(|_| format!("`{id}` is not a number"))?;
    if id == 0 {
        return Err("coordinators are numbered from 1".into());
    }
    Ok((PeerId(id), addresses::advertise(address)?))
}

impl RunArgs {
    /// Returns `--listen` and `--data`, which are required unless there is a subcommand.
    fn listen_and_data(&self) -> Result<(&Address, &PathBuf), Failure> {
        let both = self.listen.as_ref().zip(self.data.as_ref());
        both.ok_or_else(|| Failure::usage("coordinator: --listen and --data are needed"))
    }

    /// The value of `--peers`, if it is a valid group.
    fn group(&self) -> Result<Vec<(PeerId, Address)>, Failure> {
        let mut ids: Vec<u32> = self.peers.iter().map(|(id, _)| id.0).collect();
        ids.sort_unstable();
        ids.dedup();
        // A coordinator that joins may name any number of members.
        let founds = self.peers.is_empty() || ids.contains(&self.id);
        let size = ids.len().max(1);
        if ids.len() != self.peers.len() || (founds && !GROUP_SIZES.contains(&size)) {
            return Err(Failure::usage(
                "--peers must name a group of 1, 3 or 5 coordinators, each once",
            ));
        }
        Ok(self.peers.clone())
    }

    fn advertised(&self, credentials: &CredentialArgs) -> Result<Address, Failure> {
        let (listen, _) = self.listen_and_data()?;
        let listed = self.peers.iter().find(|(id, _)| id.0 == self.id);
        match (&self.advertise, listed) {
            (Some(given), _) => Ok(given.clone()),
            // Without credentials the listener refuses a wildcard, and says why.
            _ if credentials.are_none() => Ok(listen.clone()),
            (None, Some((_, listed))) if addresses::is_wildcard(listen) => Ok(listed.clone()),
            (None, _) => {
                let peers: Vec<_> = self.peers.iter().map(|(_, at)| at.clone()).collect();
                addresses::reachable(listen, &peers)
            }
        }
    }

    fn timing(&self) -> Result<Timing, Failure> {
        const MIN_TIMEOUT: Duration = Duration::from_millis(50);
        const MAX_TIMEOUT: Duration = Duration::from_secs(60);
        if !(MIN_TIMEOUT..=MAX_TIMEOUT).contains(&self.election_timeout) {
            return Err(Failure::usage("--election-timeout must be between 50ms and 1m"));
        }
        Ok(Timing::of_election(self.election_timeout))
    }

    fn settings(&self) -> Result<Settings, Failure> {
        self.cluster.min_replicas()?;
        Ok(Settings {
            replicas: self.cluster.replicas,
            lease_us: micros("lease", self.cluster.lease)?,
            backup_wait_us: micros("backup-wait", self.cluster.backup_wait)?,
            heartbeat_us: micros("heartbeat", self.heartbeat)?,
            suspect_us: micros("suspect-after", self.cluster.suspicion.suspect_after)?,
            segment_size: self.segment_size.map_or_else(|| self.default_segment_size(), Ok)?,
        })
    }

    /// Servers usually have machines like the coordinators'. But if only this machine can connect, several servers
    /// share it.
    fn default_segment_size(&self) -> Result<u32, Failure> {
        let is_local = |listen: &Address| match addresses::to_bind(listen) {
            Address::Unix(_) => true,
            tcp @ Address::Tcp { .. } => tcp.as_ip().is_some_and(|at| at.ip().is_loopback()),
        };
        if self.listen.as_ref().is_none_or(is_local) {
            return Ok(MIN_SEGMENT_SIZE as u32);
        }
        Ok(RamSupply::read()?.segment_size())
    }
}

fn micros(flag: &str, duration: Duration) -> Result<u32, Failure> {
    match u32::try_from(duration.as_micros()) {
        Ok(micros) if micros > 0 => Ok(micros),
        _ => Err(Failure::usage(format_args!("--{flag} must be between 1us and 1h"))),
    }
}

/// Runs a coordinator until it is stopped, replaces one, or rescues a group.
pub(crate) fn run(args: &CoordinatorArgs, output: Printer) -> Result<(), Failure> {
    match &args.action {
        Some(CoordinatorSubcommand::Replace(replace)) => block_on(replace.run(output)),
        Some(CoordinatorSubcommand::Rescue(rescue)) => block_on(rescue.run(output)),
        None => args.run.run(&args.credentials, output),
    }
}

impl RunArgs {
    fn run(&self, credentials: &CredentialArgs, output: Printer) -> Result<(), Failure> {
        let (listen, data) = self.listen_and_data()?;
        if let Some(parent) = self.parent {
            process::die_with(parent, Signal::KILL)?;
        }
        if self.stop.is_stopped {
            return block_on(async {
                staying_stopped::wait(&self.http, credentials, &mut StopSignals::listen()?).await
            });
        }
        process::reserve_files_for_listeners(1);
        ramkeep_memory::release_large_buffers_on_free();
        let identity = credentials.watched_identity()?;
        let bound = Size(coordinator_bound(identity.has_tls()));
        process::report_machine(1, bound);
        // A parent warns for all its children.
        if self.parent.is_none() {
            machine::check_memory(bound, "provide more RAM");
        }
        if !identity.may_be(Party::coordinator(PeerId(self.id))) {
            return Err(FailureKind::Credentials.with_message(
                "--certificate is not a coordinator's certificate: `ramkeep cert coordinator` makes one",
            ));
        }
        let config = ShellConfig {
            listen: addresses::to_bind(listen),
            advertise: self.advertised(credentials)?,
            directory: data.clone(),
            peer: PeerId(self.id),
            partition_bytes: self.cluster.partition_size.map(|size| size.0),
            accepts_power_losses: self.cluster.accept_power_loss,
            min_replicas: Some(self.cluster.min_replicas()?),
            peers: self.group()?,
            timing: self.timing()?,
            identity,
            settings: self.settings()?,
            new_cluster: self.new_cluster,
        };
        block_on(self.serve(&config, credentials, output))
    }

    async fn serve(
        &self,
        config: &ShellConfig,
        credentials: &CredentialArgs,
        output: Printer,
    ) -> Result<(), Failure> {
        let mut signals = StopSignals::listen()?;
        let http = self.http.bind(&config.identity)?;
        let running = start(config).map_err(|error| match error {
            ShellError::Bind(error) => error.into(),
            error => Failure::new(error),
        })?;
        let requests = StopRequests::accept(StopTerms {
            storage: stopping::storage(&config.directory),
            longest_seal_us: 0,
        });
        data_watch::of_coordinator(&config.directory);
        addresses::warn_of_other_family(running.address(), &config.advertise);
        // A parent warns for all its children.
        if self.parent.is_none() {
            machine::warn_if_in_memory(&config.directory);
        }
        if let Some(minimum) = self.cluster.min_replicas.filter(|_| !self.new_cluster) {
            tracing::warn!(
                "--min-replicas applies only to a new cluster; `ramkeep min-replicas {minimum}` sets it in this one"
            );
        }
        let requested = config.settings.clone();
        let given_size = self.segment_size;
        let stored = running.settings();
        tokio::spawn(async move {
            let stored = stored.wait().await;
            let segment_size = given_size.unwrap_or(stored.segment_size);
            cluster::warn_of_ignored(&Settings { segment_size, ..requested }, stored);
        });
        let http = http.map(|port| serve_http(port, &running, config, credentials));
        let announcement = Announcement {
            http: http.transpose()?,
            role: ProcessRole::Coordinator,
            id: self.id.into(),
            pid: std::process::id(),
            address: running.address().to_string(),
        };
        process::systemd::ready(&format!("listening at {}", announcement.address));
        // The coordinator already serves, so a closed standard output must not end it.
        let _ = output.line(announcement.text(), &announcement.json());
        let stop = async {
            if let StopCause::Operator(who) = StopCause::next(&mut signals, requests).await {
                tracing::info!(target: "audit", who, what = "stop", outcome = "done");
                let _ = output.line(SHUT_DOWN, &json!(ClusterEvent::Shutdown));
            }
            // The journal has all that was acknowledged.
            requests.answer(data_watch::stopped());
        };
        let outcome = running.serve_until(stop).await;
        if outcome.is_ok() && stopping::is_requested() {
            requests.until_confirmed().await;
            stopping::leave_to_exit(running);
            return self.stop.after_shutdown(Ok(()), &mut signals).await;
        }
        running.stop().await;
        outcome.map_err(Failure::new)
    }
}

/// Serves `--http`, and returns the bound address.
fn serve_http(
    port: HttpPort,
    running: &Running,
    config: &ShellConfig,
    credentials: &CredentialArgs,
) -> Result<SocketAddr, Failure> {
    let own = match &config.advertise {
        Address::Tcp { port: 0, .. } => running.address(),
        advertised => advertised,
    };
    let address = own.to_string();
    let client_identity = credentials.identity()?;
    let id = config.peer;
    let group = running.reporter();
    let identity = config.identity.clone();
    let fixed = port.is_fixed;
    port.serve(move || CoordinatorSite::new(id, address, group, identity, client_identity, fixed))
}

/// Starts a coordinator, once a dying one has released the port and the directory.
fn start(config: &ShellConfig) -> Result<Running, ShellError> {
    if let Some(limit) = machine::file_limit() {
        tracing::warn!(
            "`ulimit -f` allows files of {limit}, and this coordinator stops when its journal \
             needs more: remove that limit"
        );
    }
    if let Some(at) = config.listen.as_ip() {
        // The listener reports a port that stays taken.
        let _ = machine::await_port(at);
    }
    let is_held = |error: &_| matches!(error, ShellError::Files(FilesError::Locked(_)));
    machine::retry_until_released(|| Running::start(config), is_held)
}
