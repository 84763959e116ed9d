//! Copies the chosen end of a log to every live backup, and waits for their disks, before any of several
//! partitions serves. Otherwise the only replica with that end could be lost, and a later partition would
//! replay to an earlier end. A commit with keys in both would then be half applied (rule `one-end-for-all-partitions`).
//!
//! # Limits
//! - The leader skips a backup that cannot take the end, or takes over 4 s. If the end is lost even
//!   so, an operator must accept that loss.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::order::LogEnd;
use ramkeep_wire::{Micros, ServerId};

use super::search::{LiveBackup, Query, QueryBackup, retry_delay};
use crate::limits::SHORT_RETRY_DELAY;

/// A backup that makes no progress for this long is skipped. If the end is then lost, the remaining
/// tablets wait for an operator.
const SECURING_TIMEOUT: Duration = Duration::from_secs(4);
/// The same for a backup on probation. It is shorter, because that backup's disk is not checked yet
/// and may hang.
const PROBATION_TIMEOUT: Duration = Duration::from_millis(500);
/// Bytes of the head in one request.
const PART_BYTES: usize = 256 << 10;

#[derive(Debug)]
struct BackupProgress {
    query: Query,
    /// The offset from which its replica lacks bytes.
    lacks: Option<u32>,
    progressed: Micros,
    is_on_probation: bool,
    is_done: bool,
}

impl BackupProgress {
    fn deadline(&self) -> Micros {
        self.progressed + if self.is_on_probation { PROBATION_TIMEOUT } else { SECURING_TIMEOUT }
    }
}

#[derive(Debug)]
pub(super) struct EndSecuring {
    pub(super) end: LogEnd,
    /// The verified bytes of the last head. A search reads them if a backup lacks some.
    head: Option<Vec<u8>>,
    backups: BTreeMap<ServerId, BackupProgress>,
}

impl EndSecuring {
    pub(super) fn new(end: LogEnd) -> Self {
        Self { end, head: None, backups: BTreeMap::new() }
    }

    pub(super) fn is_done(&self) -> bool {
        // The map is empty before the first poll, when nothing is secured yet.
        !self.backups.is_empty() && self.awaited().is_none()
    }

    /// A backup that has not secured the end yet.
    pub(super) fn awaited(&self) -> Option<ServerId> {
        self.backups.iter().find(|(_, backup)| !backup.is_done).map(|(server, _)| *server)
    }

    pub(super) fn wants_head(&self) -> bool {
        self.head.is_none()
            && self.backups.values().any(|backup| !backup.is_done && backup.lacks.is_some())
    }

    /// Takes the bytes of a verified replica of the last head, if it has the end.
    pub(super) fn offer_head(&mut self, now: Micros, bytes: Vec<u8>) {
        if self.wants_head() && bytes.len() >= self.end.length as usize {
            self.head = Some(bytes);
            // The backups have waited for the leader, so their timeouts start anew.
            self.backups.values_mut().for_each(|backup| backup.progressed = now);
        }
    }

    /// Sends the requests that are due.
    pub(super) fn poll(
        &mut self,
        now: Micros,
        master: ServerId,
        live: &BTreeMap<ServerId, LiveBackup>,
        ask: &mut QueryBackup<'_>,
    ) {
        self.backups.retain(|server, _| live.contains_key(server));
        let end = self.end;
        for (server, status) in live {
            let backup = self.backups.entry(*server).or_insert(BackupProgress {
                query: Query::due(now),
                lacks: None,
                progressed: now,
                is_on_probation: false,
                is_done: false,
            });
            backup.is_on_probation = status.is_on_probation;
            if backup.is_done || (backup.lacks.is_some() && self.head.is_none()) {
                continue;
            }
            if status.is_cut_off || backup.deadline() <= now {
                tracing::warn!(%server, %master, "skipped a backup that does not secure the end of a log");
                backup.is_done = true;
                continue;
            }
            backup.query.ask(now, || {
                let part = backup.lacks.zip(self.head.as_ref()).map(|(from, head)| {
                    let rest = &head[from as usize..end.length as usize];
                    (from, rest[..rest.len().min(PART_BYTES)].to_vec())
                });
                ask(*server, BackupRequest::SecureEnd { master, end, part })
            });
        }
    }

    /// Handles an answer, or its loss. Returns false if the query was not this one's.
    pub(super) fn answered(
        &mut self,
        now: Micros,
        server: ServerId,
        token: u64,
        answer: Option<&BackupResponse>,
    ) -> bool {
        let Some(backup) =
            self.backups.get_mut(&server).filter(|backup| backup.query.asked == Some(token))
        else {
            return false;
        };
        // Each answer restarts the timeout. A backup that asked for the same bytes again and again
        // would otherwise keep the tablets down.
        let advances =
            |from: u32| backup.lacks.is_none_or(|last| from as usize >= last as usize + PART_BYTES);
        match answer {
            Some(&BackupResponse::Lacks(from)) if from <= self.end.length && advances(from) => {
                backup.lacks = Some(from);
                backup.progressed = now;
                backup.query = Query::due(now);
            }
            Some(&BackupResponse::NotYet { wait_us }) => {
                // It has all bytes, so the retries carry none.
                backup.lacks = backup.lacks.map(|_| self.end.length);
                backup.query.retry_after(now, retry_delay(wait_us));
            }
            None => backup.query.retry_after(now, SHORT_RETRY_DELAY),
            // A new backup refuses until it knows of the crash.
            Some(BackupResponse::Refused(_)) if backup.lacks.is_none() => {
                backup.query.retry_after(now, SHORT_RETRY_DELAY);
            }
            Some(BackupResponse::Done) => backup.is_done = true,
            Some(answer) => {
                tracing::warn!(%server, ?answer, "skipped a backup that cannot take the end of a log");
                backup.is_done = true;
            }
        }
        true
    }

    /// When the next request or timeout is due.
    pub(super) fn due(&self) -> Option<Micros> {
        let open = self
            .backups
            .values()
            .filter(|backup| !backup.is_done && (backup.lacks.is_none() || self.head.is_some()));
        open.map(
            |backup| {
                if backup.query.asked.is_some() { backup.deadline() } else { backup.query.due }
            },
        )
        .min()
    }
}
