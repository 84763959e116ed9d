//! The checks of long values, of the marks, and of evicted keys.
//!
//! # Invariants
//! 1. A long value has the pieces of one write, and at most one patch.
//! 2. A key that was seen absent returns only by a write (rule `log-every-eviction`).

use ramkeep_resp::protocol::Reply;

use super::{RedisHistory, SentCommand, leaves, numbers};
use crate::workload::redis::intents::{Intent, LONG_WORDS, PATCHED_WORDS};

pub(super) fn check_marks(reply: &Reply) -> Result<(), String> {
    match numbers(reply)[..] {
        [members, bits, estimate] if bits == members && estimate == members => Ok(()),
        ref counts => Err(format!("the counts of the marks differ: {counts:?}")),
    }
}

impl RedisHistory {
    pub(super) fn check_long_values(
        &self,
        reader: &SentCommand,
        reply: &Reply,
    ) -> Result<(), String> {
        for (value, set) in leaves(reply).into_iter().zip([Intent::SetLong, Intent::SetLongField]) {
            let Reply::Bulk(bytes) = value else { continue };
            let words = Vec::from_iter(bytes.chunks(8));
            let source = |word| self.source(str::from_utf8(word).ok()?.parse().ok()?, reader);
            let runs = words.chunk_by(|word, next| word == next);
            let runs = Vec::from_iter(runs.map(|run| (source(run[0]), run.len())));
            let patch = (Some(Intent::PatchLong), PATCHED_WORDS.len());
            let patched = [
                (Some(set), PATCHED_WORDS.start),
                patch,
                (Some(set), LONG_WORDS - PATCHED_WORDS.end),
            ];
            let is_whole = runs == [(Some(set), LONG_WORDS)]
                || (runs == patched && words.first() == words.last())
                || runs == [(None, PATCHED_WORDS.start), patch];
            if !is_whole {
                return Err(format!("a long value is torn: {runs:?}"));
            }
        }
        Ok(())
    }

    pub(super) fn check_ballast(
        &self,
        key: u64,
        reader: &SentCommand,
        reply: &Reply,
    ) -> Result<(), String> {
        let misses = self.done().filter(|(_, command, found)| {
            command.intent == reader.intent && command.precedes(reader) && numbers(found) == [0]
        });
        let Some((number, miss, _)) = misses.last().filter(|_| numbers(reply) == [1]) else {
            return Ok(());
        };
        let explains = |command: &SentCommand| {
            command.intent == Intent::Burden(key)
                && command.may_precede(reader)
                && !command.precedes(miss)
        };
        match self.commands.iter().any(explains) {
            true => Ok(()),
            false => Err(format!("the key has returned since command {number} missed it")),
        }
    }
}
