//! The model of how long repairs take, with frames on disks. `docs/sizing.md` explains it.

use std::time::Duration;

/// Time to replay one object.
const REPLAY_SECONDS_PER_OBJECT: f64 = 1e-6;
/// The further time of a move for one object: its source finds it, and later forgets it.
const SEND_SECONDS_PER_OBJECT: f64 = 0.9e-6;
/// Time for each copy of a replayed byte: one in the new log, and one on each backup.
const REPLAY_SECONDS_PER_BYTE: f64 = 1.5e-9;
/// Time for a byte of a whole segment to be verified, and to reach a disk.
const COPY_SECONDS_PER_BYTE: f64 = 6e-9;

/// Some objects, and their bytes in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataAmount {
    pub objects: u64,
    pub bytes: u64,
}

impl DataAmount {
    /// The time to append it to a log with this many `replicas`, as a cold start or a standby does.
    pub fn replay_time(self, replicas: u8) -> Duration {
        let copies = f64::from(replicas) + 1.0;
        Duration::from_secs_f64(
            self.objects as f64 * REPLAY_SECONDS_PER_OBJECT
                + copies * self.bytes as f64 * REPLAY_SECONDS_PER_BYTE,
        )
    }

    /// The time to move it to another master.
    pub fn move_time(self, replicas: u8) -> Duration {
        self.replay_time(replicas)
            + Duration::from_secs_f64(self.objects as f64 * SEND_SECONDS_PER_OBJECT)
    }

    /// The time to copy its segments to a backup or a snapshot.
    pub fn copy_time(self) -> Duration {
        Duration::from_secs_f64(self.bytes as f64 * COPY_SECONDS_PER_BYTE)
    }
}
