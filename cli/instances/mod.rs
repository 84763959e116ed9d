//! `ramkeep server --instances`: several servers on one machine, as children of one process.
//!
//! A child gets the arguments of its parent, and two hidden flags: its [`Instance`], and the size that all
//! instances share. From these flags, the child computes its own ports, directory and memory. So the parent need
//! not rewrite any flag, variable or configuration file.

pub(crate) mod directories;
pub(crate) mod supervisor;

use std::fmt;
use std::str::FromStr;

use ramkeep_command_runtime::{Failure, Size};
use ramkeep_monitor::health::CORES_PER_SERVER;
use ramkeep_rpc::Address;
use ramkeep_wire::limits::OVERHEAD_SEGMENTS;

const MAX_INSTANCES: u16 = 256;
/// A cluster that can lose a machine has far more than this part of its memory free.
const NOTABLE_LOSS_DIVISOR: u64 = 16;

/// Parses `--instances`.
pub(crate) fn count(text: &str) -> Result<u16, String> {
    if text == "auto" {
        let servers = crate::process::usable_cores() / CORES_PER_SERVER;
        return Ok(u16::try_from(servers).unwrap_or(u16::MAX).clamp(1, MAX_INSTANCES));
    }
    let count = text.parse().ok().filter(|count| (1..=MAX_INSTANCES).contains(count));
    count.ok_or_else(|| format!("write auto, or a number from 1 to {MAX_INSTANCES}"))
}

/// Warns if the reserves of `count` masters take much of the `memory` that they share. That memory `is_given` with
/// `--memory`, or follows from their RAM.
pub(crate) fn warn_of_reserves(count: u16, memory: u64, is_given: bool, segment_size: u32) {
    let lost = u64::from(count - 1) * OVERHEAD_SEGMENTS as u64 * u64::from(segment_size);
    if lost > memory / NOTABLE_LOSS_DIVISOR {
        let remedy = if is_given { "raise --memory by as much" } else { "raise --ram" };
        tracing::warn!(
            "{count} instances hold {} less data than one server with the same memory, because each has \
             its own reserve: {remedy}, or data that has fitted may stay down",
            Size(lost)
        );
    }
}

/// One of the servers of a parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    /// From 1 on.
    pub(crate) number: u16,
    /// `auto` may give a child another count than its parent, if the cores have changed.
    pub(crate) count: u16,
    pub(crate) parent: i32,
}

impl Instance {
    /// The `count` children of this process.
    pub(crate) fn all(count: u16) -> impl Iterator<Item = Self> {
        let parent = std::process::id().cast_signed();
        (1..=count).map(move |number| Self { number, count, parent })
    }

    /// Its port, if the `first` is that of instance 1. Port 0 stays any free port.
    pub(crate) fn port(self, first: u16) -> Result<u16, Failure> {
        let port = if first == 0 { Some(0) } else { first.checked_add(self.number - 1) };
        port.ok_or_else(|| {
            Failure::usage(format_args!("--instances {}: too few ports follow {first}", self.count))
        })
    }

    /// Its address, if the `first` is that of instance 1.
    pub(crate) fn address(self, first: &Address) -> Result<Address, Failure> {
        Ok(match first.clone() {
            Address::Tcp { host, port } => Address::Tcp { host, port: self.port(port)? },
            Address::Unix(mut path) => {
                if self.number > 1 {
                    path.as_mut_os_string().push(format!("-{}", self.number));
                }
                Address::Unix(path)
            }
        })
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.number, self.count, self.parent)
    }
}

impl FromStr for Instance {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let [number, count, parent] = Vec::from_iter(text.split(','))[..] else { return None };
            let count = count.parse().ok()?;
            let number = number.parse().ok().filter(|number| (1..=count).contains(number))?;
            Some(Self { number, count, parent: parent.parse().ok()? })
        };
        parse().ok_or("only --instances sets this")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_count_up_as_far_as_there_are_any() {
        let third: Instance = "3,4,1".parse().unwrap();
        let address = |text: &str| Some(third.address(&text.parse().unwrap()).ok()?.to_string());
        assert_eq!(address("box:7110").unwrap(), "box:7112");
        assert_eq!(address("box:0").unwrap(), "box:0");
        assert_eq!(address("unix:/run/s").unwrap(), "unix:/run/s-3");
        assert_eq!(address("box:65534"), None);
        assert!(["0", "257", "many"].into_iter().all(|text| count(text).is_err()));
    }
}
