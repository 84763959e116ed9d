//! Systems that are measured side by side.
//!
//! # Invariants
//! 1. All systems run one test before any runs the next, so noise on the machine affects them
//!    alike.
//! 2. Connections last for one measurement, so a system that polls while it has traffic sleeps in
//!    the others' turns.

use std::fmt::Display;

use crate::{BenchError, BenchResult};

/// A system that is up. Its processes end when it is dropped.
pub trait System {
    /// What one measurement sends its requests over.
    type Connection;

    /// The name in tables and in JSON.
    fn name(&self) -> &'static str;

    /// The processes whose processor time counts as the system's.
    fn pids(&self) -> Vec<u32>;

    /// Opens a connection that is ready for requests.
    ///
    /// # Errors
    /// If the system refuses the connection.
    fn connect(&self) -> BenchResult<Self::Connection>;
}

/// The systems that still take part, and the first failure of the others.
pub struct Turns<S: ?Sized> {
    /// In the order of this round.
    pub systems: Vec<Box<S>>,
    /// The first failure, with its system and test.
    pub failure: Option<BenchError>,
}

impl<S: System + ?Sized> Turns<S> {
    /// Starts with all systems taking part.
    #[must_use]
    pub fn new(systems: Vec<Box<S>>) -> Self {
        Self { systems, failure: None }
    }

    /// Measures every test on every system. A system that fails takes no further turn.
    pub fn round<T: Copy + Display>(
        &mut self,
        tests: &[T],
        mut measure: impl FnMut(&S, T) -> BenchResult<()>,
    ) {
        for &test in tests {
            self.systems.retain(|system| {
                let failed = measure(system, test).err();
                let goes_on = failed.is_none();
                if let Some(failure) = failed {
                    let failure = format!("{}, {test}: {failure}", system.name());
                    self.failure.get_or_insert(failure.into());
                }
                goes_on
            });
        }
        // The first system of one round is the last of the next.
        self.systems.reverse();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Named(&'static str);

    impl System for Named {
        type Connection = ();

        fn name(&self) -> &'static str {
            self.0
        }

        fn pids(&self) -> Vec<u32> {
            Vec::new()
        }

        fn connect(&self) -> BenchResult<()> {
            Ok(())
        }
    }

    #[test]
    fn systems_take_turns_until_they_fail() {
        let mut turns = Turns::new(["a", "b", "c"].map(Named).map(Box::new).into());
        let mut order = String::new();
        for _ in 0..2 {
            turns.round(&[1, 2], |system, test| {
                order += &format!("{}{test} ", system.name());
                if order.contains("b2") && system.name() == "b" {
                    return Err("it broke".into());
                }
                Ok(())
            });
        }
        assert_eq!(order, "a1 b1 c1 a2 b2 c2 c1 a1 c2 a2 ");
        assert_eq!(turns.failure.unwrap().to_string(), "b, 2: it broke");
    }
}
