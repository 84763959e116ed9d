//! Lets the driver gather the next operations of many tasks before it sends.
//!
//! Say that 16 tasks each run one operation after another, on three servers. The first answer wakes five
//! tasks. If the driver sent their next operations at once, five operations would take three messages. The
//! answers to those messages would wake even fewer tasks. Soon each message has one operation, and system
//! calls take most of the time. So the driver delays its flush, and first receives the answers that are about
//! to arrive.
//!
//! The driver gathers only while most calls are back to back (`spin.rs`), because only such a program runs
//! faster with larger batches.
//!
//! # Invariants
//! 1. Gathering never waits for a timer or a server. The driver only lets ready tasks and threads run, which
//!    takes a few microseconds if there are none.

/// The driver gathers only if this many callers wait. With fewer callers, it would save too few messages.
pub(super) const MIN_CALLERS: usize = 8;
/// The driver flushes once this many operations are queued. A larger batch saves little more, and would keep
/// the servers idle.
const FULL_BATCH: usize = 128;
/// After this many turns in a row without an answer, the driver assumes that no further answer comes soon.
const MAX_QUIET_TURNS: u32 = 2;
/// The most turns for which an operation waits.
const MAX_TURNS: u32 = 16;

/// The turns of a driver since its last send.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gathering {
    turns: u32,
    quiet_turns: u32,
}

impl Gathering {
    /// Whether the `unsent` operations should wait for one more turn. `has_received` says that this turn has
    /// received an answer, and `expects` that a server still owes one.
    pub(super) fn goes_on(&mut self, unsent: usize, has_received: bool, expects: bool) -> bool {
        self.quiet_turns = if has_received { 0 } else { self.quiet_turns.saturating_add(1) };
        // The tasks that this turn has woken have not added their operations yet.
        let may_grow = has_received || (expects && self.quiet_turns <= MAX_QUIET_TURNS);
        let goes_on = may_grow && (1..FULL_BATCH).contains(&unsent) && self.turns < MAX_TURNS;
        self.turns = if goes_on { self.turns + 1 } else { 0 };
        goes_on
    }
}

#[cfg(test)]
#[test]
fn operations_wait_only_while_answers_keep_coming() {
    let turns = |unsent, has_received, expects| {
        let mut gathering = Gathering::default();
        (0..99).take_while(|_| gathering.goes_on(unsent, has_received, expects)).count()
    };
    assert_eq!(turns(5, false, false), 0, "no server owes an answer");
    assert_eq!(turns(5, false, true), 2, "a server is slow");
    assert_eq!(turns(5, true, true), 16, "answers never end");
    assert_eq!(turns(FULL_BATCH, true, true), 0);
}
