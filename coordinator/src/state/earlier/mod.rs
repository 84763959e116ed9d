//! All that the state knows of cluster versions below [`ProtocolVersion::OLDEST`]. No cluster runs at one, but
//! the directories of every release must open, so their images are read and their journals replayed.
//!
//! | version | release | what a replay must know |
//! |---|---|---|
//! | 12 | 0.1.0 | its commands and its image name no version |
//! | 13 | 0.1.1 | commits did not wait for the disks |
//! | 14, 15 | 0.1.2, 0.1.3 | a rescue had no mirrors, and left doubts (`doubts.rs`) |
//! | below 15 | | the state did not note partly recovered logs |
//! | below 16 | | no server was on probation or retired |
//! | below 19 | | the state did not record which tables a restored table has replaced |
//!
//! `core/opening.rs` then raises the cluster version.

mod doubts;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ramkeep_wire::postcards::{self, Malformed, encode};
use ramkeep_wire::{ListVersion, ProtocolVersion, ServerId};
use serde::{Deserialize, Serialize};

pub(super) use self::doubts::DoubtedMoves;
use super::State;
use super::replacing::Predecessors;
use super::standing::Standing;
use crate::command::{Applied, Command, CommandOutcome};

const FIRST_VERSION: ProtocolVersion = ProtocolVersion(12);
/// The version that brought transactions. The next one made their commits wait for the disks.
const HAS_UNSYNCED_COMMITS: ProtocolVersion = ProtocolVersion(13);
const HAS_STANDBYS_FROM: ProtocolVersion = ProtocolVersion(14);
const NOTES_PARTLY_RECOVERED_FROM: ProtocolVersion = ProtocolVersion(15);
const HAS_STANDING_FROM: ProtocolVersion = ProtocolVersion(16);
const HAS_MIRRORS_FROM: ProtocolVersion = ProtocolVersion(16);
const HAS_PREDECESSORS_FROM: ProtocolVersion = ProtocolVersion(19);

/// The last release that can rescue a cluster without mirrors, and settle such a rescue.
pub(crate) const LAST_RELEASE_WITHOUT_MIRRORS: &str = "0.1.6";

/// The list version in the command that notes an opening. No server list has it.
const NOTE_OF_OPENING: ListVersion = ListVersion(0);

/// The logs that were written at a version whose commits did not wait for the disks. A power failure may have torn
/// their transactions. They are noted until all are recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnsyncedLogs {
    /// The cluster version at which the directories were opened.
    opened: ProtocolVersion,
    masters: BTreeSet<ServerId>,
}

impl State {
    /// The commands that bring this state to [`ProtocolVersion::OLDEST`].
    ///
    /// The latest release must be able to apply them, because it may run the cluster afterwards. So the note of the
    /// opened version is a raise that raises nothing, which that release ignores.
    pub(crate) fn opening_commands(&self) -> [Command; 2] {
        [
            Command::RaiseVersion { version: self.version, list: NOTE_OF_OPENING },
            Command::RaiseVersion { version: ProtocolVersion::OLDEST, list: self.list_version },
        ]
    }

    /// The cluster version at which this master's log was written, if its commits did not wait for the disks.
    pub(crate) fn version_of_unsynced_log(&self, master: ServerId) -> Option<ProtocolVersion> {
        let logs = self.unsynced_logs.as_ref()?;
        logs.masters.contains(&master).then_some(logs.opened)
    }

    /// Whether the servers of this state have kept mirrors of the journal, which a rescue needs.
    pub(crate) fn has_mirrors(&self) -> bool {
        self.version >= HAS_MIRRORS_FROM
    }

    /// Applies a command that only concerns an earlier version. Returns `None` for any other.
    pub(super) fn apply_earlier(&mut self, command: &Command) -> Option<CommandOutcome> {
        let version = FIRST_VERSION;
        Some(match *command {
            Command::Bootstrap { cluster, secrets, ref settings } => {
                let settings = settings.clone();
                self.apply_current(&Command::BootstrapAt { version, cluster, secrets, settings })
            }
            Command::Enlist { ref request, key } => {
                self.apply_current(&Command::EnlistAt { version, request: request.clone(), key })
            }
            Command::RaiseVersion { version, list: NOTE_OF_OPENING } if version == self.version => {
                self.note_unsynced_logs();
                Ok(Applied::Done)
            }
            _ => return self.settle_doubt(command),
        })
    }

    fn note_unsynced_logs(&mut self) {
        planted::hook!(OPENING_FORGETS_VERSION => return);
        if self.version == HAS_UNSYNCED_COMMITS {
            let masters = self.servers.iter().filter(|(_, server)| server.roles.master);
            let masters = masters.map(|(id, _)| id).collect();
            self.unsynced_logs = Some(UnsyncedLogs { opened: self.version, masters });
        }
    }

    /// Removes what a command has recorded although the state's version lacks it, and the notes that are of no
    /// more use. The state then has the bytes that the release of that version would give it.
    pub(super) fn keep_to_stored_version(&mut self) {
        if self.version < NOTES_PARTLY_RECOVERED_FROM {
            self.recoveries.partly_recovered.clear();
        }
        if self.version < HAS_STANDING_FROM {
            self.standing = Standing::default();
        }
        if self.version < HAS_PREDECESSORS_FROM {
            self.predecessors = Predecessors::default();
        }
        let is_recovered =
            |id: &ServerId| self.servers.by_id(*id).is_none_or(|found| found.recovered);
        self.unsynced_logs.take_if(|logs| logs.masters.iter().all(is_recovered));
    }

    /// The image of a state of the first version, which is the bare `State`.
    pub(super) fn to_unversioned_image(&self) -> Option<Vec<u8>> {
        (self.version == FIRST_VERSION).then(|| encode(self))
    }

    /// Reads such an image. `State` begins with an `Option`, and so with the byte 0 or 1, which is no version.
    pub(super) fn from_unversioned_image(bytes: &[u8]) -> Option<Result<Self, Malformed>> {
        let read = || Ok(Self { version: FIRST_VERSION, ..postcards::decode(bytes)? });
        matches!(bytes, [0 | 1, ..]).then(read)
    }
}
