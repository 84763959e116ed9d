//! The memory that a front has for requests, running commands and replies.
//!
//! # Invariants
//! 1. Bytes that are held across an await have a [`Charge`], which releases them when dropped.
//! 2. A charge grows only if a quarter of its size stays free. So large ones leave room for smaller ones.
//! 3. A charge of up to [`SMALL_CHARGE`] bytes is never refused.
//! 4. The size of an object is unknown until it arrives, so its command charges it then. The host receives
//!    nothing while [`MAX_UNCHARGED_READS`](crate::limits::MAX_UNCHARGED_READS) bytes wait for that. But a
//!    command gets the objects of one round trip only together, so several reads need a [`ReadWindow`].

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use ramkeep_wire::limits::MAX_VALUE;

use super::Stop;
use crate::limits::{DEFAULT_WORK_MEMORY, MAX_PENDING_CHANGES, SMALL_CHARGE, STEPS_PER_BYTE};

/// The limit that a command has exceeded. Its transaction changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceeded {
    /// The bytes that one command, `MULTI` or script may take.
    Command(usize),
    /// The bytes that all of them may take together.
    Front(usize),
    /// The steps that a command may take without a pause.
    Steps(usize),
    /// [`MAX_PENDING_CHANGES`].
    Changes,
}

impl fmt::Display for Exceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(bound) => write!(
                f,
                "ERR a command, a MULTI or a script may take {bound} bytes of memory, which is half of \
                 --work-memory; nothing was changed, so do it in smaller steps"
            ),
            Self::Front(bound) => write!(
                f,
                "TRYAGAIN the front's clients have used up its --work-memory of {bound} bytes; nothing was changed"
            ),
            Self::Steps(bound) => write!(
                f,
                "ERR a command may take {bound} steps of work, which grow with --work-memory; nothing was \
                 changed, so do it in pieces"
            ),
            Self::Changes => write!(
                f,
                "ERR a command, a MULTI or a script may hold {MAX_PENDING_CHANGES} bytes of changes before its \
                 commit; nothing was changed, so do it in smaller steps"
            ),
        }
    }
}

impl From<Exceeded> for Stop {
    fn from(limit: Exceeded) -> Self {
        Self::Error(limit.to_string())
    }
}

#[derive(Debug)]
struct MemoryAccount {
    limit: usize,
    used: Cell<usize>,
    /// The number of reads in flight. The sizes of their objects are unknown.
    awaited: Cell<usize>,
}

/// The account of a front's memory for requests, commands and replies. Its clones share it.
#[derive(Clone, Debug)]
pub struct WorkMemory(Rc<MemoryAccount>);

/// Bytes that count as used until this is dropped.
#[derive(Debug)]
pub struct Charge {
    memory: WorkMemory,
    bytes: usize,
}

/// A permit for a number of concurrent reads. Dropping it releases them.
#[derive(Debug)]
pub struct ReadWindow {
    memory: WorkMemory,
    objects: usize,
}

impl Default for WorkMemory {
    fn default() -> Self {
        Self::new(DEFAULT_WORK_MEMORY)
    }
}

impl WorkMemory {
    /// Creates an account of `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self(Rc::new(MemoryAccount { limit, used: Cell::new(0), awaited: Cell::new(0) }))
    }

    /// The sum of all charges.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.used.get()
    }

    /// The maximum size of one charge.
    #[must_use]
    pub fn max_charge(&self) -> usize {
        self.0.limit / 2
    }

    /// The steps that a command may take without a pause.
    #[must_use]
    pub fn max_steps(&self) -> usize {
        self.max_charge().saturating_mul(STEPS_PER_BYTE)
    }

    /// Whether memory is short, so that a large command would be refused.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.used() > self.max_charge()
    }

    #[must_use]
    pub fn charge(&self) -> Charge {
        Charge { memory: self.clone(), bytes: 0 }
    }

    /// A window of up to `wanted` objects, which fit even if all awaited objects are of the largest size.
    /// It has at least one, so nobody waits for it. A single object needs no room before it arrives.
    #[must_use]
    pub fn window(&self, wanted: usize) -> ReadWindow {
        let fitting = self.0.limit.saturating_sub(self.used()) / MAX_VALUE;
        let free = fitting.saturating_sub(self.0.awaited.get());
        let objects = wanted.min(free).max(1);
        self.0.awaited.update(|awaited| awaited + objects);
        ReadWindow { memory: self.clone(), objects }
    }
}

impl Charge {
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes its size.
    ///
    /// # Errors
    /// If the growth exceeds a limit. The charge then keeps its size.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exceeded> {
        if bytes > self.bytes.max(SMALL_CHARGE) {
            if bytes > self.memory.max_charge() {
                return Err(Exceeded::Command(self.memory.max_charge()));
            }
            let others = self.memory.used() - self.bytes;
            if others + bytes + bytes / 4 > self.memory.0.limit {
                return Err(Exceeded::Front(self.memory.0.limit));
            }
        }
        self.force(bytes);
        Ok(())
    }

    /// Changes the size regardless of the limits, for bytes that are already allocated.
    pub fn force(&mut self, bytes: usize) {
        self.memory.0.used.update(|used| used - self.bytes + bytes);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.force(0);
    }
}

impl ReadWindow {
    /// The number of permitted reads.
    #[must_use]
    pub fn objects(&self) -> usize {
        self.objects
    }
}

impl Drop for ReadWindow {
    fn drop(&mut self) {
        self.memory.0.awaited.update(|all| all - self.objects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_charges_leave_room_for_smaller_ones_and_give_their_bytes_back() {
        let memory = WorkMemory::new(64 * MIB);
        let [mut first, mut second, mut third] = [(); 3].map(|()| memory.charge());
        assert_eq!(first.resize(33 * MIB), Err(Exceeded::Command(32 * MIB)));
        assert_eq!(first.resize(32 * MIB), Ok(()));
        assert_eq!(second.resize(32 * MIB), Err(Exceeded::Front(64 * MIB)));
        assert_eq!(second.resize(24 * MIB), Ok(()));
        assert_eq!(third.resize(6 * MIB), Ok(()));
        first.force(100 * MIB);
        assert_eq!(third.resize(5 * MIB), Ok(()));
        assert_eq!(memory.charge().resize(SMALL_CHARGE), Ok(()));
        drop((first, second, third));
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn windows_together_ask_for_no_more_objects_than_surely_fit() {
        let memory = WorkMemory::new(64 * MAX_VALUE);
        let mut charge = memory.charge();
        charge.force(4 * MAX_VALUE);
        let windows = [(); 3].map(|()| memory.window(50));
        assert_eq!(windows.each_ref().map(ReadWindow::objects), [50, 10, 1]);
        drop(windows);
        assert_eq!(memory.window(256).objects(), 60);
    }
}
