//! `MULTI`, `EXEC` and `WATCH`.
//!
//! # Invariants
//! 1. The commands of the connection in a `MULTI` run after its commit. So the memory for their replies is
//!    charged before it.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;

use super::introspection::reply_bound;
use super::session::RespSession;
use crate::core::{AtomicJob, CommandFault, Step, Watched, WatchedState};
use crate::data::{Charge, CommandResult, DbKey, Stop};
use crate::limits::{MAX_GENERATED_REPLY, MAX_REQUEST, MAX_WATCHED, WORD_BYTES};
use crate::protocol::Reply;

/// The commands queued since `MULTI`.
#[derive(Debug, Default)]
pub(super) struct QueuedCommands {
    steps: Vec<Step>,
    /// The number of steps whose words were copied.
    copied: usize,
    bytes: usize,
    has_failed: bool,
}

/// The keys that a connection watches.
#[derive(Debug, Default)]
pub(super) struct WatchedKeys {
    keys: BTreeMap<DbKey, WatchedState>,
    bytes: usize,
}

impl WatchedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

impl QueuedCommands {
    pub(super) fn push(&mut self, step: Step) -> Reply {
        self.bytes += step.size();
        if self.bytes > MAX_REQUEST {
            self.fail();
            return Reply::Error(format!(
                "ERR the commands of a MULTI have at most {MAX_REQUEST} bytes"
            ));
        }
        if !self.has_failed {
            self.steps.push(step);
        }
        Reply::Status("QUEUED".into())
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Marks the transaction as failed, so that `EXEC` aborts.
    pub(super) fn fail(&mut self) {
        self.steps = Vec::new();
        self.has_failed = true;
    }

    /// Copies the words that were queued since the last call. A word holds the whole buffer that it came in.
    fn copy_words(&mut self) {
        for step in self.steps.iter_mut().skip(self.copied) {
            for word in &mut step.request {
                *word = Bytes::copy_from_slice(word);
            }
        }
        self.copied = self.steps.len();
    }
}

impl RespSession<'_> {
    /// Detaches queued commands from the input buffer. Returns the memory that the session retains.
    pub(super) fn compact(&mut self) -> usize {
        let Some(queued) = self.queued.as_mut().filter(|queued| !queued.has_failed) else {
            return self.watched.bytes;
        };
        queued.copy_words();
        self.watched.bytes + queued.bytes + queued.steps.len() * 4 * size_of::<Step>()
    }

    /// Charges the replies to those steps that are commands of the connection, before they run.
    pub(super) fn charge_replies(&self, steps: &[Step]) -> CommandResult<Charge> {
        let mut bytes = 0;
        for step in steps {
            let Some(command) = step.command.in_session() else {
                continue;
            };
            bytes += reply_bound(command, step, &self.front.clients);
            if bytes > MAX_GENERATED_REPLY {
                return Err(format!(
                    "the replies to COMMAND and the other commands of the connection have at most \
                     {MAX_GENERATED_REPLY} bytes; nothing was changed"
                )
                .into());
            }
        }
        let mut charge = self.front.core.memory.charge();
        charge.resize(bytes)?;
        Ok(charge)
    }

    pub(super) fn multi(&mut self) -> CommandResult {
        if self.queued.is_some() {
            return Err("MULTI calls can not be nested".into());
        }
        self.queued = Some(QueuedCommands::default());
        Ok(Reply::OK)
    }

    pub(super) fn discard(&mut self) -> CommandResult {
        self.queued.take().ok_or("DISCARD without MULTI")?;
        Ok(self.unwatch())
    }

    pub(super) fn unwatch(&mut self) -> Reply {
        self.watched = WatchedKeys::default();
        Reply::OK
    }

    pub(super) async fn watch(&mut self, keys: &[Bytes]) -> CommandResult {
        if self.queued.is_some() {
            return Err("WATCH inside MULTI is not allowed".into());
        }
        if self.watched.keys.len() + keys.len() > MAX_WATCHED {
            return Err(format!("a connection watches at most {MAX_WATCHED} keys").into());
        }
        let watched = self.front.core.watch(self.user(), self.db, keys).await;
        for (db_key, state) in watched? {
            // A second `WATCH` must not hide a change since the first.
            if !self.watched.keys.contains_key(&db_key) {
                self.watched.bytes += db_key.1.len() + 2 * size_of::<Watched>() + WORD_BYTES;
                self.watched.keys.insert(db_key, state);
            }
        }
        Ok(Reply::OK)
    }

    pub(super) async fn exec(&mut self) -> CommandResult {
        let began = Instant::now();
        let queued = self.queued.take().ok_or("EXEC without MULTI")?;
        let watched = Vec::from_iter(std::mem::take(&mut self.watched).keys);
        if queued.has_failed {
            return Err(Stop::Error(
                "EXECABORT Transaction discarded because of previous errors.".to_owned(),
            ));
        }
        let _charge = self.charge_replies(&queued.steps)?;
        let mut own = Vec::new();
        for (at, step) in queued.steps.iter().enumerate() {
            if let Some(command) = step.command.in_session() {
                own.push((at, command, step.clone()));
            }
        }
        let job = AtomicJob { db: self.db, steps: queued.steps, watched };
        let (mut results, _) =
            self.front.core.submit(self.user(), &self.record.caller, vec![job]).await;
        let done = results.remove(0);
        let Some((mut replies, db)) = done? else {
            return Ok(Reply::NullArray);
        };
        self.db = db;
        let deadline = self.front.settings.limits.deadline;
        for (at, command, step) in own {
            replies[at] = if command.is_costly() && began.elapsed() > deadline {
                CommandFault::Late(deadline).into()
            } else {
                self.run_in_session(command, &step).await.unwrap_or_else(Reply::from)
            };
            tokio::task::coop::consume_budget().await;
        }
        Ok(Reply::Array(replies))
    }
}
