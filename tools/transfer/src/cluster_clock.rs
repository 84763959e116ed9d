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
    /// Asks the master of a key. `None` below cluster version 16, where masters do not tell their time.
    pub(crate) async fn read(table: &Table, key: &[u8]) -> Result<Option<Self>, Error> {
        let operation = EncodedOperation::clock(table.id(), Bytes::copy_from_slice(key));
        let outcome = match run_all(table, 1, |_| &operation).await.remove(0) {
            Err(Error::NeedsUpgrade { .. }) => return Ok(None),
            outcome => outcome?,
        };
        let since_1970 = Duration::from_micros(EncodedOperation::time_of(&outcome)?.0);
        Ok(Some(Self { shown: SystemTime::UNIX_EPOCH + since_1970, received: Instant::now() }))
    }

    /// As [`Self::read`], but this machine's clock stands in if the master does not tell its time, or
    /// the client may only write.
    pub(crate) async fn read_or_local(table: &Table, key: &[u8]) -> Result<Self, Error> {
        match Self::read(table, key).await {
            Ok(Some(clock)) => Ok(clock),
            Ok(None) | Err(Error::Denied) => {
                Ok(Self { shown: SystemTime::now(), received: Instant::now() })
            }
            Err(error) => Err(error),
        }
    }

    /// The master's time, less that of its reply's way.
    pub(crate) fn now(self) -> SystemTime {
        self.shown + self.received.elapsed()
    }
}
