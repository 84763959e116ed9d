//! The flags that `up` forwards to the processes that it starts.

use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use ramkeep_cluster::Planned;
use ramkeep_rpc::PollMode;
use ramkeep_time_text::format_duration;
use ramkeep_wire::copies::check_min_replicas;
use ramkeep_wire::limits::MAX_REPLICAS;

use crate::failure::Failure;
use crate::units::{self, Size};

/// The default of `--replicas` in every command that makes a cluster.
pub const DEFAULT_REPLICAS: u8 = 2;
/// The default of `--scrub-every`.
const DEFAULT_SCRUB_INTERVAL: &str = "24h";
/// The default of `--standby-from`.
const DEFAULT_STANDBY_FROM: &str = "16MiB";

/// The default of `--min-replicas`. A cluster of k + 1 servers then writes while one server is down, and no
/// write lacks more than one copy. The last backup cannot be spared, because only a backup can fence a master.
pub fn default_min_replicas(replicas: u8) -> u8 {
    if replicas > 1 { replicas - 1 } else { replicas }
}

/// The bytes of live data from which a master has a standby; `None` for `never`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyFrom(pub Option<u64>);

impl FromStr for StandbyFrom {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "never" => Ok(Self(None)),
            _ => match text.parse::<Size>() {
                Ok(size) => Ok(Self(Some(size.0))),
                Err(why) => Err(format!("{why}; or write never")),
            },
        }
    }
}

/// How a cluster replicates and recovers. `coordinator` and `up` share these flags.
#[derive(Clone, Debug, Args)]
pub struct ClusterSettingArgs {
    /// How much of a crashed master's data each recovery master replays [default: for each
    /// 256MiB or million objects, as far as the machines have cores]
    #[arg(long, value_name = "SIZE")]
    pub partition_size: Option<Size>,
    /// After a power failure, give up the latest writes without an operator, once all servers are back;
    /// use the same value everywhere
    #[arg(long)]
    pub accept_power_loss: bool,
    /// Copies of each write in addition to the master's. This flag and the durations below take
    /// effect only when the cluster is made
    #[arg(long, default_value_t = DEFAULT_REPLICAS,
          value_parser = clap::value_parser!(u8).range(0..=MAX_REPLICAS as i64))]
    pub replicas: u8,
    /// The minimum number of backups that a write needs while servers are down; `ramkeep min-replicas`
    /// changes it later [default: one fewer than --replicas, but not below 1]
    #[arg(long, value_name = "REPLICAS")]
    pub min_replicas: Option<u8>,
    /// Length of a master's lease from its backups
    #[arg(long, default_value = "200ms", value_parser = units::duration)]
    pub lease: Duration,
    /// How long a write waits for enough backups before it is refused
    #[arg(long, default_value = "2s", value_parser = units::duration)]
    pub backup_wait: Duration,
    /// When a server is suspected.
    #[command(flatten)]
    pub suspicion: SuspicionArgs,
}

impl ClusterSettingArgs {
    /// The minimum of replicas for a new cluster.
    pub fn min_replicas(&self) -> Result<u8, Failure> {
        let minimum = self.min_replicas.unwrap_or(default_min_replicas(self.replicas));
        check_min_replicas(minimum, self.replicas)
            .map_err(|why| Failure::usage(format_args!("--min-replicas: {why}")))?;
        Ok(minimum)
    }

    /// Gives these flags to a coordinator. A new cluster always gets its minimum, because a drill may start
    /// another release, whose default can differ.
    pub(super) fn pass_to(&self, coordinator: &mut Planned, is_new_cluster: bool) {
        let default = is_new_cluster.then(|| default_min_replicas(self.replicas));
        coordinator
            .switch("--accept-power-loss", self.accept_power_loss)
            .optional("--partition-size", self.partition_size.map(|size| size.0.to_string()))
            .flag("--replicas", self.replicas.to_string())
            .optional(
                "--min-replicas",
                self.min_replicas.or(default).map(|count| count.to_string()),
            )
            .flag("--lease", format_duration(self.lease))
            .flag("--suspect-after", format_duration(self.suspicion.suspect_after))
            .flag("--backup-wait", format_duration(self.backup_wait));
    }
}

/// When a server is suspected. `coordinator`, `up` and the drills share this flag.
#[derive(Clone, Copy, Debug, Args)]
pub struct SuspicionArgs {
    /// Silence after which a server is asked whether it is alive. Without an answer it is declared
    /// crashed 300ms later, or up to 2s later if the machines have stalled lately
    #[arg(long, default_value = "500ms", value_parser = units::duration)]
    pub suspect_after: Duration,
}

/// How a server uses its memory, cores and the network. `server` and `up` share these flags.
#[derive(Clone, Debug, Args)]
pub struct ResourceArgs {
    /// Allocate all of the master's memory and a quarter of the frames at the start, and give none back
    #[arg(long)]
    pub prefault: bool,
    /// Worker threads of a server
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub workers: u16,
    /// How a server waits for requests: adaptive, always, never
    #[arg(long, default_value_t = PollMode::Adaptive)]
    pub poll: PollMode,
    /// A master reads back and verifies all its replicas once in this time; 0 turns that off
    #[arg(long, default_value = DEFAULT_SCRUB_INTERVAL, value_parser = units::duration)]
    pub scrub_every: Duration,
    /// The amount of data from which a master gets a standby, which takes over at once after a crash. With
    /// `never`, the server neither has nor is a standby
    #[arg(long, default_value = DEFAULT_STANDBY_FROM, value_name = "SIZE")]
    pub standby_from: StandbyFrom,
}

impl ResourceArgs {
    /// Gives these flags to a server.
    pub(super) fn pass_to(&self, server: &mut Planned) {
        server
            .flag("--workers", self.workers.to_string())
            .flag("--poll", self.poll.to_string())
            .switch("--prefault", self.prefault);
        // The server may be of a release that lacks these flags.
        if units::duration(DEFAULT_SCRUB_INTERVAL) != Ok(self.scrub_every) {
            server.flag("--scrub-every", format_duration(self.scrub_every));
        }
        if DEFAULT_STANDBY_FROM.parse() != Ok(self.standby_from) {
            let from = self.standby_from.0.map_or("never".to_owned(), |bytes| bytes.to_string());
            server.flag("--standby-from", from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_minimum_spares_one_copy_but_never_the_last() {
        assert_eq!([0, 1, 2, 3, 7].map(default_min_replicas), [0, 1, 1, 2, 6]);
    }
}
