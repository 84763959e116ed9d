//! Lets the driver gather the next operations of many tasks before it sends.
//!
//! Say that 16 tasks each run one operation after another, on three servers. The first answer wakes five
//! of them. If their next operations left at once, those five would take three messages, whose answers
//! wake fewer tasks still. Soon each message has one operation, and the kernel does most of the work. So
//! the driver first takes the answers that are about to arrive.
//!
//! The client gathers, and polls for answers, only while most calls begin within 20 microseconds of
//! the end of another. Only such a program runs faster for that.
//!
//! # Invariants
//! 1. The driver waits for no timer and no server. It only lets the tasks and threads run that are ready,
//!    which takes a few microseconds if there are none.

/// With fewer waiting callers, too few messages are saved.
pub(super) const MIN_CALLERS: usize = 8;
/// A larger batch saves little more, and would keep the servers idle.
const FULL_BATCH: usize = 128;
/// The turns in a row without an answer after which the rest counts as far away.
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
    /// Whether the `unsent` operations should wait for one more turn.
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
