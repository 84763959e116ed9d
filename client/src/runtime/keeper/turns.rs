//! Orders a holder's calls of `set_value` with the commits that require its lock: first come, first served.
//! Each call draws a *ticket*, and its *turn* comes when the earlier calls of the other kind have ended.
//! These turns are unrelated to the polls of `runtime/turn.rs`.
//!
//! Each new value gives the lock's key another version, which fails the commits that are under way. So a value
//! waits for the commits that came before it, and a commit for the values that came before it:
//!
//! ```text
//!   came:   value 1   commit 2   commit 3   value 4   commit 5
//!   runs:   1, then 2 and 3 together, then 4, then 5
//! ```
//!
//! Renewals and the release of the lock do not wait here. So a long queue cannot make the holder lose its
//! lock.
//!
//! # Invariants
//! 1. A call waits only for lower tickets, and all locks draw from one counter. So commits that require several
//!    locks cannot deadlock.
//! 2. The keeper owns each [`Turn`], not the caller's future. So a future that is not polled blocks no other
//!    call.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// A call's position among the calls of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::runtime) struct TurnTicket(u64);

impl TurnTicket {
    pub(in crate::runtime) fn draw() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) enum TurnKind {
    Value,
    Commit,
}

/// The calls of one lock that wait or run.
#[derive(Debug, Default)]
struct OpenTurns {
    values: BTreeSet<TurnTicket>,
    commits: BTreeSet<TurnTicket>,
    has_had_value: bool,
}

impl OpenTurns {
    fn of_kind(&mut self, kind: TurnKind) -> &mut BTreeSet<TurnTicket> {
        match kind {
            TurnKind::Value => &mut self.values,
            TurnKind::Commit => &mut self.commits,
        }
    }
}

/// The turns of one lock.
#[derive(Clone, Debug, Default)]
pub(in crate::runtime) struct Turns(watch::Sender<OpenTurns>);

impl Turns {
    /// Whether the holder has ever asked for another value. Until then, commits need no turn.
    pub(in crate::runtime) fn are_needed(&self) -> bool {
        self.0.borrow().has_had_value
    }

    pub(in crate::runtime) fn enter(&self, kind: TurnKind, ticket: TurnTicket) -> Turn {
        self.0.send_modify(|open| {
            open.has_had_value |= matches!(kind, TurnKind::Value);
            open.of_kind(kind).insert(ticket);
        });
        Turn { turns: self.clone(), kind, ticket }
    }
}

/// A call's place among the turns of one lock. Dropping it lets the later calls go on.
#[derive(Debug)]
pub(in crate::runtime) struct Turn {
    turns: Turns,
    kind: TurnKind,
    ticket: TurnTicket,
}

impl Turn {
    /// Whether all earlier calls of the other kind have ended.
    pub(super) fn is_due(&self) -> bool {
        self.is_due_among(&self.turns.0.borrow())
    }

    pub(super) async fn wait_until_due(&self) {
        drop(self.turns.0.subscribe().wait_for(|open| self.is_due_among(open)).await);
    }

    fn is_due_among(&self, open: &OpenTurns) -> bool {
        let rivals = match self.kind {
            TurnKind::Value => &open.commits,
            TurnKind::Commit => &open.values,
        };
        rivals.first().is_none_or(|first| self.ticket < *first)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.0.send_modify(|open| _ = open.of_kind(self.kind).remove(&self.ticket));
    }
}
