//! The commands. A command's own flags stand beside it.

use clap::{Parser, Subcommand};

use crate::access::{ChangeArgs, UserArgs};
use crate::bench::BenchArgs;
use crate::cert::CertArgs;
use crate::cluster::args::UpArgs;
use crate::config::ConfigArgs;
use crate::coordinator::CoordinatorArgs;
use crate::data::{ExpireArgs, GetArgs, IncrArgs, KeyArgs, PutArgs, RmArgs};
use crate::drill::DrillArgs;
use crate::global::Global;
use crate::load::LoadArgs;
use crate::recovery::RecoveryArgs;
use crate::scan::{ExportArgs, ScanArgs};
use crate::server::ServerArgs;
use crate::status::StatusArgs;
use crate::table::TableArgs;
use crate::upgrade::UpgradeArgs;

/// Keeps all data in RAM and does not lose it.
///
/// Every flag can also be set by a RAMKEEP_* variable (--key-file: RAMKEEP_KEY_FILE) or under its
/// own name in the TOML file given by --config; the command line wins, then variables, then the
/// file. Sizes are written 64MiB, durations 200ms.
#[derive(Debug, Parser)]
#[command(
    name = "ramkeep",
    version,
    max_term_width = 100,
    infer_long_args = false
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Start a whole cluster on this machine and stay in the foreground
    Up(UpArgs),
    /// Run one coordinator
    Coordinator(CoordinatorArgs),
    /// Run one server: a master and a backup, or one of them
    Server(ServerArgs),
    /// Make certificates, for clusters of several machines or users
    #[command(subcommand)]
    Cert(CertArgs),
    /// Show the state of the cluster: servers, memory, tables, tablets
    Status(StatusArgs),
    /// Show recoveries, or give up what can't be recovered
    #[command(subcommand)]
    Recovery(RecoveryArgs),
    /// Show the versions of the processes, or finish an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeArgs),
    /// Make, drop or list tables
    #[command(subcommand)]
    Table(TableArgs),
    /// Give clients rights on tables
    Grant(ChangeArgs),
    /// Take rights on tables away from clients
    Revoke(ChangeArgs),
    /// Show the rights of clients, or block certificates
    User(UserArgs),
    /// Set the value of a key
    Put(PutArgs),
    /// Show the value of a key
    Get(GetArgs),
    /// Remove a key
    Rm(RmArgs),
    /// Add to a counter and show it
    Incr(IncrArgs),
    /// Let a key expire after some time
    Expire(ExpireArgs),
    /// Keep a key from expiring
    Persist(KeyArgs),
    /// Show the seconds that a key still lives, or `none`
    Ttl(KeyArgs),
    /// Show every object of a table
    Scan(ScanArgs),
    /// Load a file's rows into a table
    Load(LoadArgs),
    /// Write a table as JSON lines that `load` takes back
    Export(ExportArgs),
    /// Put load on a cluster and measure it
    Bench(BenchArgs),
    /// Start a test cluster, break it on purpose and check that it keeps its promises
    #[command(subcommand)]
    Drill(DrillArgs),
    /// Show the settings and where they come from
    #[command(subcommand)]
    Config(ConfigArgs),
}
