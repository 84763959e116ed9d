//! The flags of `up`. Drills and benchmarks describe their clusters with the same flags.

use std::path::PathBuf;

use clap::{Args, Command, FromArgMatches};
use ramkeep_rpc::Transport;

use super::settings::{ClusterSettingArgs, ResourceArgs};
use crate::disk::DiskArgs;
use crate::units::Size;

/// Flags of `up`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("backup_wait", |flag| flag.default_value("5s")))]
pub struct UpArgs {
    /// Coordinators: 1, 3 or 5
    #[arg(long, default_value_t = 3, env = "RAMKEEP_UP_COORDINATORS")]
    pub coordinators: u32,
    /// Processes with a master and a backup each
    #[arg(long, default_value_t = 4)]
    pub servers: u32,
    /// Further processes with only a backup
    #[arg(long, default_value_t = 0)]
    pub backups: u32,
    /// Memory of each master, for its log and index
    #[arg(long, default_value = "256MiB")]
    pub memory: Size,
    /// The further flags of each server.
    #[command(flatten)]
    pub resources: ResourceArgs,
    /// The first coordinator's port; dashboards listen from five above it, servers from ten above
    /// it. 0: any free ports
    #[arg(long, default_value_t = 7100)]
    pub port: u16,
    /// Directory for frames and journals [default: a directory in memory, removed when `up` ends]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// How the backups use the disk under `--data`.
    #[command(flatten)]
    pub disk: DiskArgs,
    /// Make a new cluster although --data holds frames of an old cluster whose journals are lost
    #[arg(long)]
    pub new_cluster: bool,
    /// File with the key that all processes and clients share
    #[arg(long, value_name = "FILE", group = "proof")]
    pub key_file: Option<PathBuf>,
    /// Directory of an authority (see `ramkeep cert init`) that issues a certificate to each
    /// process
    #[arg(long, value_name = "DIR", group = "proof")]
    pub authority: Option<PathBuf>,
    /// Encrypt all connections with the key or the certificates, and refuse peers that have neither
    #[arg(long, requires = "proof")]
    pub encrypt: bool,
    /// Accept every connection, also from other users of this machine
    #[arg(long)]
    pub insecure: bool,
    /// The fastest transport to use with processes of this user on this machine: tcp, unix, shm
    #[arg(long, default_value_t)]
    pub transport: Transport,
    /// The flags of each coordinator.
    #[command(flatten)]
    pub settings: ClusterSettingArgs,
    /// Also start a front for Redis clients
    #[arg(long, env = "RAMKEEP_UP_RESP")]
    pub resp: bool,
    /// The port of that front [default: 6379; any free one with --port 0]
    #[arg(long, value_name = "PORT")]
    pub resp_port: Option<u16>,
    /// Stop when the process with this pid ends
    #[arg(long, hide = true)]
    pub parent: Option<i32>,
}

impl Default for UpArgs {
    /// The values of `up` without flags.
    fn default() -> Self {
        let matches = Self::augment_args(Command::new("up")).get_matches_from(["up"]);
        Self::from_arg_matches(&matches).expect("every flag can be left out")
    }
}
