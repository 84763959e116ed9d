//! The state of a backup's disk, as reported to masters, to the leader and to operators
//! (`docs/design/power.md`).

use serde::{Deserialize, Serialize};

use crate::ids::{BootId, ListVersion};
use crate::time::WallTime;

/// How well a backup's disk keeps up, from best to worst. Each acknowledgement carries it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskState {
    /// The disk keeps up, or the frames are on no disk.
    #[default]
    Good,
    /// More writes would not be synced within `--sync-every`. A master holds back a head whose
    /// backups are all late.
    Late,
    /// The unwritten bytes are at their budget. Masters send this backup nothing more.
    AtBudget,
    /// The disk is seconds behind. Masters wait for it only where no other disk has the segment.
    Slow,
    /// A sync has failed. The backup syncs nothing more, and masters move their replicas away.
    Failed,
}

/// The three bits of an acknowledgement's flags that no other flag uses.
const STATE_BITS: u8 = 1 | 8 | 32;

impl DiskState {
    /// The state as flags of an acknowledgement.
    #[must_use]
    #[inline]
    pub fn to_flags(self) -> u8 {
        match self {
            Self::Good => 0,
            Self::Late => 1,
            Self::AtBudget => 8,
            Self::Slow => 1 | 8,
            Self::Failed => 32,
        }
    }

    /// The state in the flags of an acknowledgement.
    #[must_use]
    #[inline]
    pub fn from_flags(flags: u8) -> Self {
        match flags & STATE_BITS {
            0 => Self::Good,
            1 => Self::Late,
            8 => Self::AtBudget,
            9 => Self::Slow,
            _ => Self::Failed,
        }
    }
}

/// The setting that throttles masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskLimit {
    /// `--sync-every`.
    SyncEvery,
    /// `--battery`.
    Battery,
    /// `--replica-memory`, or without that flag a part of `--ram`.
    ReplicaMemory,
}

/// A backup's disk, for `status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// The frames are in tmpfs or ramfs and outlive no reboot. Nothing is synced then.
    pub is_in_memory: bool,
    /// The state at this moment. Under load it changes many times a second.
    pub state: DiskState,
    /// The setting that made the backup ask masters to slow down in the last seconds.
    pub limited_by: Option<DiskLimit>,
    /// Why the disk counts as failed.
    pub error: Option<String>,
    /// Bytes of replicas that a power failure would lose.
    pub unwritten: u64,
    /// The bytes that the disk writes within `--battery`, at its measured rate.
    pub budget: u64,
    /// The measured rate, bytes a second.
    pub rate: u64,
    /// The age of the oldest write that is not synced, microseconds.
    pub lag_us: u64,
    /// Bytes of replicas that were synced since the start.
    pub written: u64,
    /// Syncs since the start.
    pub syncs: u64,
    /// Bytes of frames that are in RAM, as far as the backup knows.
    pub resident: u64,
    /// `--sync-every`, microseconds.
    pub sync_every_us: u64,
    /// `--battery`, microseconds.
    pub battery_us: u64,
    /// `--replica-memory`, bytes.
    pub replica_memory: Option<u64>,
}

/// The mark that dates a synced replica after a reboot. It replaces the replica's boot id.
///
/// ```text
///  0        6        10           16
///  | magic  | list   | time       |
///  | 6 bytes| u32    | u48, in ms |
/// ```
/// Linux draws boot ids at random, so one in 2^48 has the magic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncMark {
    /// When the backup received this state, by its wall clock, rounded down to milliseconds. The
    /// master acknowledged nothing beyond it until then.
    pub received: WallTime,
    /// The server list that the backup had then, or an older one.
    pub list: ListVersion,
}

const MARK_MAGIC: [u8; 6] = *b"RKSYNC";
const MAX_MARK_MS: u64 = (1 << 48) - 1;

impl SyncMark {
    #[must_use]
    pub fn to_boot(self) -> BootId {
        let list = u32::try_from(self.list.0).unwrap_or(u32::MAX);
        let ms = (self.received.0 / 1_000).min(MAX_MARK_MS);
        let mut bytes = [0; 16];
        bytes[..6].copy_from_slice(&MARK_MAGIC);
        bytes[6..10].copy_from_slice(&list.to_le_bytes());
        bytes[10..].copy_from_slice(&ms.to_le_bytes()[..6]);
        BootId(bytes)
    }

    /// Decodes a mark from a boot id. `None` for a real boot id.
    #[must_use]
    pub fn from_boot(boot: BootId) -> Option<Self> {
        let (list, time) = boot.0.strip_prefix(&MARK_MAGIC)?.split_first_chunk()?;
        let mut ms = [0; 8];
        ms[..time.len()].copy_from_slice(time);
        Some(Self {
            received: WallTime(u64::from_le_bytes(ms) * 1_000),
            list: ListVersion(u32::from_le_bytes(*list).into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicate::flags;

    #[test]
    fn a_state_shares_the_flags_of_an_acknowledgement() {
        use DiskState::{AtBudget, Failed, Good, Late, Slow};
        let others =
            flags::CLOSED | flags::COMPLETE | flags::FEW_FRAMES | flags::UNSYNCED | flags::ON_DISK;
        assert_eq!(others, !STATE_BITS);
        for state in [Good, Late, AtBudget, Slow, Failed] {
            assert_eq!(DiskState::from_flags(state.to_flags() | others), state);
        }
    }

    #[test]
    fn a_mark_is_no_boot_id() {
        let mark = SyncMark { received: WallTime(1_798_279_200_123_000), list: ListVersion(77) };
        assert_eq!(SyncMark::from_boot(mark.to_boot()), Some(mark));
        let bytes = "524b53594e434d0000007bfdcab1a201";
        assert_eq!(mark.to_boot().to_string(), bytes);
        assert_eq!(SyncMark::from_boot(BootId([7; 16])), None);
    }
}
