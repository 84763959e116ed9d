//! Finds out whether indexes answer, by reading the first object of each.
//!
//! # Invariants
//! 1. No failure of a probe fails the listing, and all probes together end within the deadline.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use ramkeep_client::{Client, Error};
use ramkeep_command_runtime::ConnectArgs;

use super::whole_range;

/// An index that does not answer within this time counts as waiting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of probes in flight. Each queries all masters of its table.
const MAX_PROBES: usize = 32;

/// The state of an index, as a reader sees it.
#[derive(Clone, Copy, Debug)]
pub(super) enum IndexState {
    Ready,
    /// A master builds it, copies objects after a takeover, or is down.
    Waiting,
    NoMemory,
    /// The user may not read the table, or the deadline has ended.
    Unknown,
}

impl IndexState {
    /// The name in JSON output.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Waiting => "waiting",
            Self::NoMemory => "no_memory",
            Self::Unknown => "unknown",
        }
    }

    /// The description in text output.
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Waiting => "waits for its build or a recovery",
            Self::NoMemory => "waits for memory",
            Self::Ready | Self::Unknown => self.name(),
        }
    }
}

/// Probes each index, given as a table name and an index name.
pub(super) async fn probe_all(connect: &ConnectArgs, indexes: &[[&str; 2]]) -> Vec<IndexState> {
    let mut states = vec![IndexState::Unknown; indexes.len()];
    if !indexes.is_empty()
        && let Ok(client) = &connect.client().await
    {
        // A probe must end before the deadline, or a waiting index would show as unknown.
        let timeout = PROBE_TIMEOUT.min(connect.deadline / 2);
        let probing = stream::iter(indexes.iter().zip(&mut states)).for_each_concurrent(
            MAX_PROBES,
            |([table, name], state)| async move {
                *state = probe(client, table, name, timeout).await;
            },
        );
        let _unfinished = tokio::time::timeout(connect.deadline, probing).await;
    }
    states
}

async fn probe(client: &Client, table: &str, name: &str, timeout: Duration) -> IndexState {
    let Ok(table) = client.open_table(table).await else {
        return IndexState::Unknown;
    };
    match whole_range(&table.with_deadline(timeout), name).limit(1).next().await {
        None | Some(Ok(_)) => IndexState::Ready,
        Some(Err(Error::NoRoomForIndex)) => IndexState::NoMemory,
        Some(Err(Error::Timeout { .. } | Error::Unavailable { .. })) => IndexState::Waiting,
        Some(Err(_)) => IndexState::Unknown,
    }
}
