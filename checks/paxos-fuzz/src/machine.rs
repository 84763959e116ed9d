//! The replicated state machine: registers that count their writes, and each client's last write.
//!
//! # Invariants
//! 1. The state is a function of the entries applied.
//! 2. A client has one command under way, so its commands must take effect in sequence.

use bytes::{Buf, Bytes};
use paxos::sessions::{Admission, Sessions};
use paxos::{Entry, Snapshot};
use serde::{Deserialize, Serialize};

/// Registers.
pub(crate) const KEYS: usize = 3;

/// One attempt of a client to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteAttempt {
    pub(crate) client: u32,
    pub(crate) key: u32,
    pub(crate) sequence: u64,
    /// Which attempt: no two proposals share one.
    pub(crate) attempt: u64,
}

impl WriteAttempt {
    pub(crate) fn encode(&self, padding: usize) -> Bytes {
        let mut bytes = Vec::with_capacity(24 + padding);
        bytes.extend_from_slice(&self.client.to_le_bytes());
        bytes.extend_from_slice(&self.key.to_le_bytes());
        bytes.extend_from_slice(&self.sequence.to_le_bytes());
        bytes.extend_from_slice(&self.attempt.to_le_bytes());
        bytes.resize(24 + padding, 0);
        bytes.into()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            client: bytes.try_get_u32_le().ok()?,
            key: bytes.try_get_u32_le().ok()?,
            sequence: bytes.try_get_u64_le().ok()?,
            attempt: bytes.try_get_u64_le().ok()?,
        })
    }
}

/// What a command did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteResult {
    /// The command ran, now or earlier, and gave its register this version.
    Version(u64),
    /// The client already has the result.
    Stale,
    /// The command was admitted out of sequence. This is a bug.
    Again,
}

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ToyMachine {
    /// The last slot applied.
    pub(crate) slot: u64,
    /// A hash of all entries applied, in order.
    pub(crate) history: u64,
    pub(crate) versions: [u64; KEYS],
    /// By client: the last sequence that took effect.
    pub(crate) last: Vec<u64>,
    sessions: Sessions<u32, u64>,
}

impl ToyMachine {
    /// Applies a slot, and returns the result of each command.
    pub(crate) fn apply(
        &mut self,
        slot: u64,
        entry: &Entry,
        digest: u64,
    ) -> Vec<(WriteAttempt, WriteResult)> {
        self.slot = slot;
        self.history = mix(self.history, digest);
        let Entry::Commands(commands) = entry else {
            return Vec::new();
        };
        let commands = commands.iter().filter_map(|bytes| WriteAttempt::decode(bytes));
        commands.map(|command| (command, self.run(command))).collect()
    }

    fn run(&mut self, command: WriteAttempt) -> WriteResult {
        let WriteAttempt { client, sequence, .. } = command;
        match self.sessions.admit(client, sequence, sequence) {
            Admission::Replay(version) => return WriteResult::Version(version),
            Admission::Stale | Admission::Full => return WriteResult::Stale,
            Admission::Run => {}
        }
        let at = client as usize;
        if self.last.len() <= at {
            self.last.resize(at + 1, 0);
        }
        if sequence != self.last[at] + 1 {
            return WriteResult::Again;
        }
        self.last[at] = sequence;
        let version = &mut self.versions[command.key as usize % KEYS];
        *version += 1;
        let version = *version;
        self.sessions.finish(&client, sequence, version);
        WriteResult::Version(version)
    }

    pub(crate) fn save(&self, padding: usize) -> Bytes {
        let mut bytes = postcard::to_vec(self).unwrap_or_default();
        bytes.resize(bytes.len() + padding, 0);
        bytes.into()
    }

    pub(crate) fn load(snapshot: &Snapshot) -> Option<Self> {
        let (machine, _) = postcard::take_from_bytes(&snapshot.state).ok()?;
        Some(machine)
    }
}

pub(crate) fn mix(state: u64, value: u64) -> u64 {
    let mut z = (state.rotate_left(5) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z ^= z >> 32;
    z.wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// A hash of an entry's contents.
pub(crate) fn digest(entry: &Entry) -> u64 {
    let fold = |seed: u64, bytes: &[u8]| {
        bytes.chunks(8).fold(mix(seed, bytes.len() as u64), |seed, chunk| {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            mix(seed, u64::from_le_bytes(word))
        })
    };
    match entry {
        Entry::Noop => 1,
        // Behind its first 24 bytes a command has padding.
        Entry::Commands(commands) => {
            commands.iter().fold(2, |seed, command| fold(seed, &command[..command.len().min(24)]))
        }
        Entry::Reconfigure(group) => {
            let seed = mix(3, u64::from(group.generation));
            group.members.iter().fold(seed, |seed, member| {
                fold(mix(seed, u64::from(member.id.0)), &member.incarnation.0)
            })
        }
    }
}
