//! An *inquiry* asks backups whether their replicas would still be on disk after their processes end.
//!
//! A backup can keep acknowledging writes after its directory was deleted, because its frames stay mapped. So
//! a server that stops cannot rely on acknowledgements (`stopping.rs`). It asks each backup to check its
//! directory, and to complete a new sync. The backup numbers its syncs, and the server asks again until that
//! sync is done:
//!
//! ```text
//!  server that stops                         backup
//!  "check your directory"            ──>     finds its frames in the directory, and begins sync 7
//!                                    <──     Syncing(7)
//!  "check again; I wait for sync 7"  ──>     sync 7 is done
//!                                    <──     Sound
//! ```
//!
//! # Invariants
//! 1. Only answers to this inquiry count, because a directory may have been lost since an earlier answer.
//! 2. An inquiry ends within [`MAX_SYNC_WAIT`]. A backup that has not answered `Sound` by then does not count
//!    as a copy.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::PEER_SILENT_AFTER;
use ramkeep_wire::directory_check::{DirectoryCheck, DirectoryState};
use ramkeep_wire::{Micros, ServerId};

/// The interval between the questions to one backup.
const ASK_INTERVAL: Duration = Duration::from_millis(5);
/// How long a backup that answers may take for its sync. It lies above the lag of a slow disk.
const MAX_SYNC_WAIT: Duration = Duration::from_secs(5);

/// The answers of some backups. That of the asking server itself is one of them.
#[derive(Debug)]
pub(super) struct Inquiry {
    number: u64,
    began: Micros,
    next_questions: Micros,
    /// The last answer of each backup, with its time.
    answers: BTreeMap<ServerId, (DirectoryState, Micros)>,
}

impl Inquiry {
    pub(super) fn after(previous: Option<&Self>, now: Micros) -> Self {
        let number = previous.map_or(0, |previous| previous.number + 1);
        Self { number, began: now, next_questions: now, answers: BTreeMap::new() }
    }

    pub(super) fn age(&self, now: Micros) -> Duration {
        now.since(self.began)
    }

    pub(super) fn state_of(&self, backup: ServerId) -> Option<DirectoryState> {
        self.answers.get(&backup).map(|(state, _)| *state)
    }

    /// Whether a backup other than `me` has said within this `time` that it will lose its replicas.
    pub(super) fn has_bad_news(&self, now: Micros, me: ServerId, time: Duration) -> bool {
        use DirectoryState::{Failed, Lost};
        let mut others = self.answers.iter().filter(|(backup, _)| **backup != me);
        others.any(|(_, (state, at))| matches!(state, Lost | Failed) && now.since(*at) < time)
    }

    /// Whether the questions are due. If so, they count as sent.
    pub(super) fn take_turn(&mut self, now: Micros) -> bool {
        let is_due = self.next_questions <= now;
        if is_due {
            self.next_questions = now + ASK_INTERVAL;
        }
        is_due
    }

    pub(super) fn question_for(&self, backup: ServerId) -> DirectoryCheck {
        DirectoryCheck { inquiry: self.number, state: self.state_of(backup) }
    }

    /// Whether a backup's last word is still worth waiting for.
    pub(super) fn awaits(&self, now: Micros, backup: ServerId) -> bool {
        let silent_for = match self.answers.get(&backup) {
            None => self.age(now),
            Some((DirectoryState::Syncing(_), answered)) => now.since(*answered),
            Some(_) => return false,
        };
        silent_for < PEER_SILENT_AFTER && self.age(now) < MAX_SYNC_WAIT
    }

    pub(super) fn handle_answer(&mut self, now: Micros, backup: ServerId, answer: DirectoryCheck) {
        if let Some(state) = answer.state.filter(|_| answer.inquiry == self.number) {
            self.record(now, backup, state);
        }
    }

    pub(super) fn record(&mut self, now: Micros, backup: ServerId, state: DirectoryState) {
        use DirectoryState::Syncing;
        let state = match (self.state_of(backup), state) {
            // On a delayed link several first questions arrive, and each begins a sync. One is enough.
            (Some(Syncing(first)), Syncing(_)) => Syncing(first),
            // The answer to such a question must not undo the backup's notice that it stops.
            (Some(last_word), Syncing(_)) => last_word,
            _ => state,
        };
        self.answers.insert(backup, (state, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKUP: ServerId = ServerId(2);

    fn at(ms: u64) -> Micros {
        Micros(ms * 1_000)
    }

    #[test]
    fn the_answer_to_an_earlier_inquiry_does_not_count() {
        let first = Inquiry::after(None, at(0));
        let answer =
            DirectoryCheck { state: Some(DirectoryState::Sound), ..first.question_for(BACKUP) };
        let mut second = Inquiry::after(Some(&first), at(1));
        second.handle_answer(at(2), BACKUP, answer);
        assert_eq!(second.state_of(BACKUP), None);
    }

    #[test]
    fn a_sync_is_awaited_longer_than_a_silent_backup_but_not_for_ever() {
        let mut inquiry = Inquiry::after(None, at(0));
        assert!(inquiry.awaits(at(499), BACKUP));
        assert!(!inquiry.awaits(at(500), BACKUP));
        for ms in (0..5_000).step_by(100) {
            inquiry.record(at(ms), BACKUP, DirectoryState::Syncing(7 + ms));
            assert!(inquiry.awaits(at(ms + 99), BACKUP));
        }
        assert_eq!(inquiry.question_for(BACKUP).state, Some(DirectoryState::Syncing(7)));
        assert!(!inquiry.awaits(at(5_000), BACKUP));
    }
}
