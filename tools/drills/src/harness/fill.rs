//! How full and how even the masters are, and whether the survivors have room for a killed master's
//! data.

use ramkeep_wire::coordinator::{ClusterStatus, MasterStats, ServerState};
use serde_json::{Value, json};

/// Key hashes split a master's objects only roughly evenly. Data that fits into the survivors with
/// this margin must be recovered.
const MARGIN_PERCENT: u64 = 5;
/// A master is even if its live bytes are within this many percent of the mean...
const EVEN_PERCENT: u64 = 10;
/// ...or within this many bytes, for which the leader begins no move.
const EVEN_BYTES: u64 = 2 << 20;

/// The id and the memory figures of each live master.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterMemory(Vec<(u64, MasterStats)>);

impl ClusterMemory {
    /// Takes the figures from the servers' latest heartbeats.
    pub(crate) fn of(status: &ClusterStatus) -> Self {
        let live_servers = status.servers.iter();
        let live_servers = live_servers.filter(|server| server.entry.state == ServerState::Up);
        let reported = live_servers.filter_map(|server| {
            let stats = server.heartbeat.as_ref()?.master?;
            Some((server.entry.server.0, stats))
        });
        Self(reported.collect())
    }

    /// Bytes to write until this share of all memory is used.
    pub(crate) fn bytes_to(&self, share: f64) -> u64 {
        let wanted = (self.sum(|stats| stats.memory) as f64 * share) as u64;
        wanted.saturating_sub(self.sum(|stats| stats.used))
    }

    /// Bytes that are free.
    pub(crate) fn room(&self) -> u64 {
        self.sum(|stats| stats.room)
    }

    /// Whether the live data of the `dead` servers fits into the free memory of the others.
    pub(crate) fn holds(&self, dead: &[u64]) -> bool {
        let mut needed = 0;
        let mut free = 0;
        for (id, stats) in &self.0 {
            if dead.contains(id) {
                needed += stats.takes() + stats.takes() * MARGIN_PERCENT / 100;
            } else {
                free += stats.room;
            }
        }
        needed <= free
    }

    /// The used share of the fullest master's memory.
    pub(crate) fn fullest(&self) -> f64 {
        let shares = self.0.iter().map(|(_, stats)| share(stats.used, stats.memory));
        shares.fold(0.0, f64::max)
    }

    /// The id and the live bytes of each master.
    pub(crate) fn live(&self) -> Vec<(u64, u64)> {
        self.0.iter().map(|(id, stats)| (*id, stats.live)).collect()
    }

    /// The number of masters that are not even. All must have the same memory.
    pub(crate) fn uneven(&self) -> usize {
        let tolerance = (self.mean() * EVEN_PERCENT / 100).max(EVEN_BYTES);
        self.deviations().filter(|bytes| *bytes > tolerance).count()
    }

    /// How far the live bytes of a master are from the mean at most, in percent with one decimal.
    pub(crate) fn uneven_percent(&self) -> f64 {
        let furthest = self.deviations().max().unwrap_or(0);
        (furthest as f64 / self.mean().max(1) as f64 * 1_000.0).round() / 10.0
    }

    fn mean(&self) -> u64 {
        self.sum(|stats| stats.live) / self.0.len().max(1) as u64
    }

    fn deviations(&self) -> impl Iterator<Item = u64> {
        let mean = self.mean();
        self.0.iter().map(move |(_, stats)| stats.live.abs_diff(mean))
    }

    /// The JSON form.
    pub(crate) fn json(&self) -> Value {
        let each = self.0.iter().map(|(id, stats)| {
            json!({ "server": id, "memory": stats.memory, "used": stats.used, "live": stats.live })
        });
        each.collect()
    }

    fn sum(&self, of: impl Fn(&MasterStats) -> u64) -> u64 {
        self.0.iter().map(|(_, stats)| of(stats)).sum()
    }
}

/// Parses a share of memory, for clap.
pub(crate) fn parse_share(text: &str) -> Result<f64, String> {
    let parsed = text.parse().ok();
    let some = parsed.filter(|share| (0.01..=0.99).contains(share));
    some.ok_or_else(|| "write a share from 0.01 to 0.99".to_owned())
}

/// The ratio, rounded to two decimals.
fn share(part: u64, whole: u64) -> f64 {
    (part as f64 / whole.max(1) as f64 * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory(used_mib: u64) -> ClusterMemory {
        let master = |id| {
            let stats = MasterStats {
                memory: 128 << 20,
                used: used_mib << 20,
                live: used_mib << 20,
                room: (118 - used_mib) << 20,
                ..<_>::default()
            };
            (id, stats)
        };
        ClusterMemory((1..=4).map(master).collect())
    }

    #[test]
    fn one_of_four_fits_into_the_others_up_to_two_thirds() {
        for (used, fits) in [(38, true), (77, true), (84, true), (92, false), (103, false)] {
            assert_eq!(memory(used).holds(&[2]), fits, "{used}");
        }
        assert!(!memory(64).holds(&[1, 2, 3]));
    }

    #[test]
    fn masters_are_even_within_a_tenth_of_the_mean_or_a_few_bytes() {
        let evaluate = |mib: [u64; 4]| {
            let mut all = memory(0);
            for ((_, stats), mib) in all.0.iter_mut().zip(mib) {
                stats.live = mib << 20;
            }
            (all.uneven(), all.uneven_percent())
        };
        assert_eq!(evaluate([90, 100, 100, 110]), (0, 10.0));
        assert_eq!(evaluate([89, 100, 105, 106]), (1, 11.0));
        assert_eq!(evaluate([0, 40, 40, 40]), (4, 100.0));
        assert_eq!(evaluate([2, 4, 4, 6]), (0, 50.0));
    }

    #[test]
    fn the_bytes_to_fill_are_counted_over_all_masters() {
        assert_eq!(memory(32).bytes_to(0.5), 128 << 20);
        assert_eq!(memory(64).bytes_to(0.5), 0);
        assert_eq!(memory(32).fullest(), 0.25);
    }
}
