//! The commands. Each module defines the flags of its command.

mod access;
mod cert;
mod config;
mod coordinator;
mod doctor;
mod evict;
mod export;
mod index;
mod inspect;
mod load;
mod lock;
mod manual;
mod min_replicas;
mod moves;
mod objects;
mod placement;
mod quota;
mod recovery;
mod replace;
mod rescue;
mod resp;
mod scan;
mod server;
mod shutdown;
mod snapshot;
pub(crate) mod status;
mod table;
mod top;
mod up;
mod upgrade;
mod watch;

use clap::{CommandFactory, Parser, Subcommand};
use ramkeep_command_runtime::runtime::block_on;
use ramkeep_command_runtime::{Failure, Global, Printer, UpArgs};
use ramkeep_drills::DrillArgs;
use ramkeep_loadgen::BenchArgs;

use self::access::{ChangeArgs, UserArgs};
use self::cert::CertArgs;
use self::config::ConfigArgs;
use self::coordinator::CoordinatorArgs;
use self::doctor::DoctorArgs;
use self::export::ExportArgs;
use self::index::IndexArgs;
use self::inspect::{HotArgs, InspectArgs};
use self::load::LoadArgs;
pub(crate) use self::lock::{Reaper, TOKEN_VARIABLE};
use self::manual::{CompletionsArgs, ManPagesArgs};
use self::min_replicas::MinReplicasArgs;
use self::moves::{BalanceArgs, DrainArgs, MoveArgs, UndrainArgs};
use self::objects::ObjectCommand;
use self::recovery::RecoveryArgs;
use self::resp::RespArgs;
use self::scan::{FindArgs, ScanArgs};
use self::server::ServerArgs;
use self::shutdown::ShutdownArgs;
use self::snapshot::SnapshotArgs;
use self::status::StatusArgs;
use self::table::TableArgs;
use self::top::TopArgs;
use self::upgrade::UpgradeArgs;
use crate::settings::Layers;

/// Keeps all data in RAM and does not lose it.
///
/// Every flag can also be set by a RAMKEEP_* variable (--key-file: RAMKEEP_KEY_FILE) or under its
/// own name in the TOML file given by --config; the command line wins, then variables, then the
/// file. Sizes are written 64MiB, durations 200ms.
#[derive(Debug, Parser)]
#[command(name = "ramkeep", version, max_term_width = 100, infer_long_args = false)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// The subcommands of `ramkeep`.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Start a whole cluster on this machine and stay in the foreground
    Up(UpArgs),
    /// Run one coordinator
    Coordinator(CoordinatorArgs),
    /// Run one server: a master and a backup, or one of them
    Server(ServerArgs),
    /// Run a front for Redis clients, or copy the data of a Redis
    Resp(RespArgs),
    /// Stop the whole cluster, so that it can start again on rebooted machines
    ///
    /// Every server seals its replicas and exits, and then every coordinator exits. No recovery
    /// begins meanwhile. Needs an operator. Fails if a process did not stop cleanly; the other processes
    /// are stopped anyway.
    Shutdown(ShutdownArgs),
    /// Make certificates, for clusters of several machines or users
    #[command(subcommand)]
    Cert(CertArgs),
    /// Show the state of the cluster: servers, memory, tables, tablets
    Status(StatusArgs),
    /// Watch each server's memory, operations and latency
    Top(TopArgs),
    /// Show the last operations that a master took 10 ms or more to answer
    ///
    /// Needs an operator.
    Slow(InspectArgs),
    /// Show the keys with the most operations
    ///
    /// Needs an operator.
    Hot(HotArgs),
    /// Show the clients' connections to masters
    ///
    /// Needs an operator.
    Clients(InspectArgs),
    /// Check the cluster and its machines, and say what to do
    ///
    /// Exits with 1 if it finds a problem, and with 0 despite warnings.
    Doctor(DoctorArgs),
    /// Show recoveries, or accept the loss of data that cannot be recovered
    #[command(subcommand)]
    Recovery(RecoveryArgs),
    /// Show the versions of the processes, or finish an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeArgs),
    /// Move all tablets and replicas off a server, so that it can stop without a recovery
    ///
    /// Clients go on meanwhile. Waits until the server is empty. The drain goes on if this command is
    /// interrupted; `undrain` ends it. Needs an operator.
    Drain(DrainArgs),
    /// Cancel a drain, so that the server takes tablets and replicas again
    Undrain(UndrainArgs),
    /// Show or set the minimum number of backups that a write needs while servers are down
    MinReplicas(MinReplicasArgs),
    /// Balance the data across the masters, or show the moves
    #[command(subcommand)]
    Balance(BalanceArgs),
    /// Give a table, or a range of it, to one server while clients go on
    Move(MoveArgs),
    /// Make, drop or list tables
    #[command(subcommand)]
    Table(TableArgs),
    /// Make, drop or list the indexes of tables
    #[command(subcommand)]
    Index(IndexArgs),
    /// Give clients rights on tables
    Grant(ChangeArgs),
    /// Take rights on tables away from clients
    Revoke(ChangeArgs),
    /// Show the rights of clients, or block certificates
    User(UserArgs),
    #[command(flatten)]
    Object(ObjectCommand),
    /// Show every object of a table, or a range of an ordered one
    Scan(ScanArgs),
    /// Show the objects with a value, or a range of values, in an indexed field
    Find(FindArgs),
    /// Load a file's rows into a table
    Load(LoadArgs),
    /// Write a table as JSON lines that `load` can read
    Export(ExportArgs),
    /// Save all tables as they are at one instant, or restore them
    #[command(subcommand)]
    Snapshot(SnapshotArgs),
    /// Put load on a cluster and measure it
    Bench(BenchArgs),
    /// Start a test cluster, break it on purpose and check that it keeps its promises
    #[command(subcommand)]
    Drill(DrillArgs),
    /// Show the settings and where they come from
    #[command(subcommand)]
    Config(ConfigArgs),
    /// Print a script that completes commands and flags in a shell
    Completions(CompletionsArgs),
    /// Write a man page for each command
    ManPages(ManPagesArgs),
}

impl CliCommand {
    /// Whether the command runs until it is stopped, and others depend on it.
    pub(crate) fn serves(&self) -> bool {
        match self {
            Self::Coordinator(args) => args.serves(),
            Self::Resp(args) => args.serves(),
            other => matches!(other, Self::Up(_) | Self::Server(_)),
        }
    }

    /// Runs the command to its end.
    pub(crate) fn run(self, global: &Global, layers: &Layers) -> Result<(), Failure> {
        let output = Printer::new(global.json);
        match self {
            Self::Up(args) => up::run(&args, global),
            Self::Coordinator(args) => coordinator::run(&args, output),
            Self::Server(args) => server::run(&args, output),
            Self::Resp(args) => args.run(output),
            Self::Shutdown(args) => block_on(shutdown::run(&args, output)),
            Self::Cert(args) => cert::run(&args, output),
            Self::Status(args) => block_on(status::run(&args, output)),
            Self::Top(args) => block_on(args.run(output)),
            Self::Slow(args) => block_on(inspect::slow(&args, output)),
            Self::Hot(args) => block_on(args.run(output)),
            Self::Clients(args) => block_on(inspect::clients(&args, output)),
            Self::Doctor(args) => block_on(args.run(output)),
            Self::Recovery(args) => block_on(recovery::run(&args, output)),
            Self::Upgrade(args) => block_on(upgrade::run(&args, output)),
            Self::Drain(args) => block_on(args.run(output)),
            Self::Undrain(args) => block_on(args.run(output)),
            Self::MinReplicas(args) => block_on(args.run(output)),
            Self::Balance(args) => block_on(args.run(output)),
            Self::Move(args) => block_on(args.run(output)),
            Self::Table(args) => block_on(table::run(&args, output)),
            Self::Grant(args) => block_on(args.run(true, output)),
            Self::Revoke(args) => block_on(args.run(false, output)),
            Self::User(args) => block_on(args.run(output)),
            Self::Object(command) => block_on(command.run(output)),
            Self::Scan(args) => block_on(scan::scan(&args, output)),
            Self::Find(args) => block_on(scan::find(&args, output)),
            Self::Index(args) => block_on(args.run(output)),
            Self::Load(args) => block_on(args.run(output)),
            Self::Export(args) => block_on(args.run(output)),
            Self::Snapshot(args) => snapshot::run(&args, output),
            Self::Bench(args) => args.run(global),
            Self::Drill(args) => ramkeep_drills::run(&args, &global.for_drill()),
            Self::Config(ConfigArgs::Show(args)) => block_on(args.run(layers, output)),
            Self::Completions(args) => args.run(Cli::command(), output),
            Self::ManPages(args) => args.run(Cli::command(), output),
        }
    }
}
