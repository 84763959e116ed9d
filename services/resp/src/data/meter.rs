//! Meters the memory and the work of one attempt of a transaction.
//!
//! # Invariants
//! 1. An attempt that exceeds a limit stays failed, even if a command or script ignores the error.

use super::{Charge, Exceeded, WorkMemory};

/// The memory and the work that one attempt has spent.
#[derive(Debug)]
pub struct Meter {
    charge: Charge,
    /// Bytes of the attempt's reads, changes and replies.
    held: usize,
    /// Bytes that the running command has taken, and its steps.
    scratch: usize,
    steps: usize,
    max_steps: usize,
    exceeded: Option<Exceeded>,
}

impl Meter {
    #[must_use]
    pub fn new(memory: &WorkMemory) -> Self {
        Self {
            charge: memory.charge(),
            held: 0,
            scratch: 0,
            steps: 0,
            max_steps: memory.max_steps(),
            exceeded: None,
        }
    }

    /// Checks that no limit was exceeded.
    ///
    /// # Errors
    /// The first limit that was exceeded.
    pub fn check(&self) -> Result<(), Exceeded> {
        self.exceeded.map_or(Ok(()), Err)
    }

    /// Charges bytes until they are released, or the attempt ends.
    ///
    /// # Errors
    /// As [`Meter::check`]. The bytes count even so.
    pub fn hold(&mut self, bytes: usize) -> Result<(), Exceeded> {
        self.held = self.held.saturating_add(bytes);
        self.settle()
    }

    pub fn release(&mut self, bytes: usize) {
        self.held -= bytes;
        let _ = self.settle();
    }

    /// Counts `count` items of `bytes` each, which the running command is about to make.
    pub(crate) fn take(&mut self, count: usize, bytes: usize) -> Result<(), Exceeded> {
        self.scratch = self.scratch.saturating_add(count.saturating_mul(bytes));
        self.settle()
    }

    /// Counts work of the running command. A step is about the time to process one byte.
    pub(crate) fn work(&mut self, steps: usize) -> Result<(), Exceeded> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.max_steps {
            self.refuse(Exceeded::Steps(self.max_steps));
        }
        self.check()
    }

    /// The bytes that the running command has taken, for [`Meter::free_since`].
    pub(crate) fn taken(&self) -> usize {
        self.scratch
    }

    /// Releases the scratch memory that the running command has charged since `taken`.
    pub(crate) fn free_since(&mut self, taken: usize) {
        self.scratch = taken;
        let _ = self.settle();
    }

    pub(super) fn end_command(&mut self) {
        self.steps = 0;
        self.free_since(0);
    }

    pub(super) fn refuse(&mut self, limit: Exceeded) {
        self.exceeded.get_or_insert(limit);
    }

    fn settle(&mut self) -> Result<(), Exceeded> {
        if let Err(limit) = self.charge.resize(self.held.saturating_add(self.scratch)) {
            self.refuse(limit);
        }
        self.check()
    }
}
