//! `MAXLEN` and `MINID`.

use super::ids::exact_id;
use crate::commands::Args;
use crate::data::{CommandResult, Keyspace, OpenStream, StreamId};

/// Batch size of a trim with `~`, in entries and approximate bytes. Most appends then trim nothing.
const BATCH_ENTRIES: u64 = 100;
const BATCH_BYTES: u64 = 4_096;
/// The batches that one command removes with `~`, unless it has a `LIMIT`.
const DEFAULT_BATCHES: u64 = 100;

#[derive(Clone, Copy)]
enum TrimGoal {
    MaxLen(u64),
    MinId(StreamId),
}

/// How a command trims its stream.
#[derive(Default)]
pub(super) struct TrimOptions {
    goal: Option<TrimGoal>,
    is_approximate: bool,
    limit: Option<u64>,
}

fn count(args: &mut Args<'_>, option: &str) -> CommandResult<u64> {
    u64::try_from(args.integer()?)
        .map_err(|_| format!("The {option} argument must be >= 0.").into())
}

impl TrimOptions {
    /// Takes the options that come next.
    pub(super) fn read(&mut self, args: &mut Args<'_>) -> CommandResult<()> {
        while args.rest.len() >= 2 {
            if args.takes("limit") {
                self.limit = Some(count(args, "LIMIT")?);
                continue;
            }
            let is_by_length = args.takes("maxlen");
            if !is_by_length && !args.takes("minid") {
                break;
            } else if self.goal.is_some() {
                return Err(
                    "syntax error, MAXLEN and MINID options at the same time are not compatible"
                        .into(),
                );
            }
            self.is_approximate = args.rest.len() >= 2 && !args.takes("=") && args.takes("~");
            self.goal = Some(if is_by_length {
                TrimGoal::MaxLen(count(args, "MAXLEN")?)
            } else {
                TrimGoal::MinId(exact_id(args.word()?)?)
            });
        }
        Ok(())
    }

    pub(super) fn check(&self) -> CommandResult<()> {
        let lack = match self.limit {
            Some(1..) if self.goal.is_none() => "specifying a trimming strategy",
            Some(_) if !self.is_approximate => "the special ~ option",
            _ => return Ok(()),
        };
        Err(format!("syntax error, LIMIT cannot be used without {lack}").into())
    }

    /// Trims the stream. Returns the number of removed entries.
    pub(super) fn apply(
        &self,
        keyspace: &mut Keyspace,
        stream: &mut OpenStream,
    ) -> CommandResult<u64> {
        let mut excess = match self.goal {
            Some(TrimGoal::MaxLen(len)) => stream.len.saturating_sub(len),
            Some(TrimGoal::MinId(id)) => stream.ranks(keyspace, &(id..=id))?.start,
            None => 0,
        };
        if self.is_approximate && excess > 0 {
            // The newest entry stands for the size of all, so that the others need not be read.
            let newest = stream.entries(keyspace, stream.len - 1..stream.len)?;
            let batch =
                (BATCH_BYTES / newest[0].fields.len().max(1) as u64).clamp(1, BATCH_ENTRIES);
            excess = match self.limit {
                Some(0) => excess,
                limit => excess.min(limit.unwrap_or(DEFAULT_BATCHES * batch)),
            };
            if excess < stream.len {
                excess -= excess % batch;
            }
        }
        stream.trim(keyspace, excess)
    }
}
