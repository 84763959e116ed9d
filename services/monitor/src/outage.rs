//! The model of the outage after a master is killed. `docs/sizing.md` explains it.

use std::time::Duration;

use ramkeep_wire::coordinator::{MasterStats, Settings};

/// Time from a kill until the crash is decided. A hang takes longer.
const DETECTION: Duration = Duration::from_millis(200);
/// Time for the steps of a takeover that do not depend on the data.
const TAKEOVER: Duration = Duration::from_millis(100);
/// The segments that a takeover replays although its standby is not behind: the head.
const HEAD_SEGMENTS: u64 = 1;
/// Time to replay one object.
const REPLAY_SECONDS_PER_OBJECT: f64 = 0.8e-6;
/// Time for each copy of a replayed byte: one in the new log, and one on each backup.
const COPY_SECONDS_PER_BYTE: f64 = 1.5e-9;
/// Bytes of log per recovery master in a scattered recovery.
const BYTES_PER_SHARE: u64 = 256 << 20;
/// Objects per recovery master in a scattered recovery.
const OBJECTS_PER_SHARE: u64 = 1_000_000;
/// Maximum number of masters that share a replay.
const MAX_SHARES: u64 = 64;

/// The inputs of the model for one master.
#[derive(Clone, Copy, Debug)]
pub struct OutageFactors {
    /// The bytes of its log.
    pub log_bytes: u64,
    /// Its live objects.
    pub objects: u64,
    /// The cluster's `--segment-size`.
    pub segment_size: u64,
    /// The cluster's `--replicas`.
    pub replicas: u8,
    /// The machines that could share a scattered recovery.
    pub machines: u64,
    /// The segments that its standby has not indexed. `None` without a ready standby.
    pub behind: Option<u32>,
}

impl OutageFactors {
    /// The factors of a master without a standby, whose log one machine replays.
    pub(crate) fn of(stats: &MasterStats, settings: &Settings) -> Self {
        Self {
            // Adopted objects are live, but take none of the master's memory.
            log_bytes: stats.used.saturating_sub(stats.index).max(stats.live),
            objects: stats.objects,
            segment_size: settings.segment_size.into(),
            replicas: settings.replicas,
            machines: 1,
            behind: None,
        }
    }
}

/// Predicts how long the master's keys would be unavailable. Network bandwidth is ignored.
pub fn expected_outage(factors: OutageFactors) -> Duration {
    let OutageFactors { log_bytes, objects, .. } = factors;
    let copies = f64::from(factors.replicas) + 1.0;
    let whole_replay = Duration::from_secs_f64(
        objects as f64 * REPLAY_SECONDS_PER_OBJECT
            + copies * log_bytes as f64 * COPY_SECONDS_PER_BYTE,
    );
    match factors.behind {
        Some(behind) => {
            let replayed = (HEAD_SEGMENTS + u64::from(behind)) * factors.segment_size;
            let part = replayed.min(log_bytes) as f64 / log_bytes.max(1) as f64;
            DETECTION + TAKEOVER + whole_replay.mul_f64(part)
        }
        None => {
            let wanted =
                log_bytes.div_ceil(BYTES_PER_SHARE).max(objects.div_ceil(OBJECTS_PER_SHARE));
            let shares = wanted.min(factors.machines).clamp(1, MAX_SHARES);
            // Each recovery master also fetches and verifies the shares of the others.
            let of_others = (log_bytes - log_bytes / shares) as f64 * COPY_SECONDS_PER_BYTE;
            DETECTION + whole_replay.div_f64(shares as f64) + Duration::from_secs_f64(of_others)
        }
    }
}

/// Formats an expected outage, rounded to the precision of the model.
pub fn outage_text(outage: Duration) -> String {
    let seconds = outage.as_secs_f64();
    format!("{seconds:.*} s", usize::from(seconds < 10.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(objects: u64, machines: u64, behind: Option<u32>) -> f64 {
        let log_bytes = objects * 144;
        let segment_size = 2 << 20;
        let factors =
            OutageFactors { log_bytes, objects, segment_size, replicas: 2, machines, behind };
        expected_outage(factors).as_secs_f64()
    }

    #[test]
    fn a_takeover_grows_with_the_standbys_lag_and_not_with_the_data() {
        let small = seconds(1_000_000, 1, Some(0));
        assert!((seconds(100_000_000, 1, Some(0)) - small).abs() < 1e-3);
        assert!(seconds(1_000_000, 1, Some(10)) > small);
        assert!(seconds(0, 1, Some(10)) < small);
    }

    #[test]
    fn a_scattered_recovery_is_shared_by_machines_if_the_log_is_large() {
        let replay = |objects, machines| seconds(objects, machines, None) - seconds(0, 0, None);
        // Three quarters of the 1,152 MB are only fetched and verified.
        assert!((replay(8_000_000, 4) - replay(8_000_000, 1) / 4.0 - 1.296).abs() < 1e-3);
        assert!((replay(500_000, 1) / replay(500_000, 4) - 1.0).abs() < 1e-3);
    }
}
