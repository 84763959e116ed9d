//! The time by which masters expire objects. This machine's own clock may be hours off.

use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use ramkeep_client::internal::{EncodedOperation, run_all};
use ramkeep_client::{Error, Table};

/// A reading of a master's clock, which the monotonic clock carries on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterClock {
    shown: SystemTime,
    received: Instant,
}

impl ClusterClock {
    /// Asks the master of a key.
    pub(crate) async fn read(table: &Table, key: &[u8]) -> Result<Self, Error> {
        let operation = EncodedOperation::clock(table.id(), Bytes::copy_from_slice(key));
        let outcome = run_all(table, 1, |_| &operation).await.remove(0)?;
        let since_1970 = Duration::from_micros(EncodedOperation::time_of(&outcome)?.0);
        Ok(Self { shown: SystemTime::UNIX_EPOCH + since_1970, received: Instant::now() })
    }

    /// As [`Self::read`], but this machine's clock stands in if the client may only write.
    pub(crate) async fn read_or_local(table: &Table, key: &[u8]) -> Result<Self, Error> {
        match Self::read(table, key).await {
            Err(Error::Denied) => Ok(Self { shown: SystemTime::now(), received: Instant::now() }),
            read => read,
        }
    }

    /// The master's time, less that of its reply's way.
    pub(crate) fn now(self) -> SystemTime {
        self.at(Instant::now())
    }

    /// What [`Self::now`] shows at `instant`, which may lie before the reading.
    pub(crate) fn at(self, instant: Instant) -> SystemTime {
        match instant.checked_duration_since(self.received) {
            Some(later) => self.shown + later,
            None => self.shown - (self.received - instant),
        }
    }
}
