//! The flags that say how a backup uses its disk. `server` and `up` share them.

use std::path::Path;
use std::time::Duration;

use clap::{Args, Command, FromArgMatches};
use ramkeep_time_text::format_duration;

use crate::failure::Failure;
use crate::machine;
use crate::units::{self, Size, SizeOrAuto};

/// Maximum of `--sync-every` and `--battery`.
const MAX_DURATION: Duration = Duration::from_hours(24);
/// Minimum of `--battery`.
const MIN_BATTERY: Duration = Duration::from_millis(1);
/// Grace period after `--battery`, in which a late server finishes sealing and exits.
const SEAL_GRACE: Duration = Duration::from_secs(15);
/// Minimum of `--replica-memory`, in segments. It covers open replicas and those being written.
pub(crate) const MIN_REPLICA_SEGMENTS: u64 = 8;

/// How a backup uses the disk under `--data`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct DiskArgs {
    /// How often backups sync. A sudden power failure loses about this much of the latest writes.
    /// 0: sync each write before it is acknowledged
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = sync_every)]
    pub sync_every: Duration,
    /// The time that a server has to seal its replicas when it stops. Masters slow down so that the
    /// disk can write what is unwritten in this time
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = battery)]
    pub battery: Duration,
    /// RAM for each backup's replicas; beyond it, replicas that are on the disk leave RAM. auto: what a
    /// standby needs [default: what the server leaves of its RAM]
    #[arg(long, value_name = "SIZE")]
    pub replica_memory: Option<SizeOrAuto>,
}

impl Default for DiskArgs {
    /// The values without flags.
    fn default() -> Self {
        let matches = Self::augment_args(Command::new("disk")).get_matches_from(["disk"]);
        Self::from_arg_matches(&matches).expect("every flag can be left out")
    }
}

impl DiskArgs {
    /// Refuses a `--replica-memory` that is too small for segments of this size.
    pub fn check(&self, segment_size: u32) -> Result<(), Failure> {
        let segment = Size(segment_size.into());
        let min = Size(MIN_REPLICA_SEGMENTS * segment.0);
        match self.replica_memory {
            Some(SizeOrAuto::Size(given)) if given < min => Err(Failure::usage(format_args!(
                "--replica-memory {given} is too small: a backup needs {MIN_REPLICA_SEGMENTS} \
                 segments of {segment} in RAM; give {min} or more, or leave the flag out"
            ))),
            _ => Ok(()),
        }
    }

    /// The time after which a stopping server has sealed, or has given up.
    pub fn longest_seal(&self) -> Duration {
        self.battery + SEAL_GRACE
    }

    /// The flags that differ from their defaults, each with its value.
    pub fn changed(&self) -> Vec<(&'static str, String)> {
        let usual = Self::default();
        let time = |own: Duration, usual| (own != usual).then(|| format_duration(own));
        let memory = self.replica_memory.map(|limit| match limit {
            SizeOrAuto::Auto => "auto".to_owned(),
            SizeOrAuto::Size(size) => size.0.to_string(),
        });
        let all = [
            ("--sync-every", time(self.sync_every, usual.sync_every)),
            ("--battery", time(self.battery, usual.battery)),
            ("--replica-memory", memory),
        ];
        let changed = all.into_iter();
        changed.filter_map(|(flag, value)| Some((flag, value?))).collect()
    }

    /// Warns of the changed flags, which have no effect for the reason `why`.
    pub fn warn_of_no_effect(&self, why: &str) {
        let flags: Vec<_> = self.changed().into_iter().map(|(flag, _)| flag).collect();
        let verb = match flags.len() {
            0 => return,
            1 => "has",
            _ => "have",
        };
        tracing::warn!("{} {verb} no effect, because {why}", flags.join(", "));
    }

    /// Warns if the frames in `directory` are on no disk.
    pub fn warn_if_in_memory(&self, directory: &Path) {
        if machine::warn_if_in_memory(directory) {
            self.warn_of_no_effect("--data is on no disk");
        }
    }
}

fn sync_every(text: &str) -> Result<Duration, String> {
    match units::duration(text)? {
        time if time <= MAX_DURATION => Ok(time),
        _ => Err("give at most 24h, or 0 to sync before each acknowledgement".to_owned()),
    }
}

fn battery(text: &str) -> Result<Duration, String> {
    match units::duration(text)? {
        time if (MIN_BATTERY..=MAX_DURATION).contains(&time) => Ok(time),
        _ => Err("a server needs time to seal: give 1ms to 24h. Without a battery, keep the \
                  default and see --sync-every"
            .to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_may_take_no_time_and_a_seal_may_not() {
        for zero in ["0", "0s"] {
            assert_eq!(sync_every(zero), Ok(Duration::ZERO));
            assert!(battery(zero).is_err());
        }
        assert_eq!(battery("2m"), Ok(Duration::from_secs(120)));
        assert!(sync_every("25h").is_err() && battery("25h").is_err());
    }

    #[test]
    fn only_what_differs_from_the_default_is_passed_on() {
        let mut args = DiskArgs::default();
        assert_eq!(args.changed(), []);
        args.sync_every = Duration::ZERO;
        args.replica_memory = Some(SizeOrAuto::Size(Size(16 << 20)));
        let wanted = [("--sync-every", "0s"), ("--replica-memory", "16777216")];
        let wanted = wanted.map(|(flag, value)| (flag, value.to_owned()));
        assert_eq!(args.changed(), wanted);
        assert!(args.check(2 << 20).is_ok() && args.check(4 << 20).is_err());
    }
}
