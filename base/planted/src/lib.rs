//! Planted faults: mistakes that a test switches on to show that a check catches them.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! Each crate lists its own faults in its `mutants.rs`, with [`mutants!`]. Each [`hook!`] is a line
//! of its own, and the code without those lines is the code that ships. In an optimised build the
//! compiler removes the hooks, unless the feature `enabled` is on. Unoptimised builds need no
//! feature, so that `cargo run` and `cargo test` share their libraries.
#![forbid(unsafe_code)]

use std::cell::Cell;

/// Whether this build can plant faults.
pub const ENABLED: bool = cfg!(any(debug_assertions, feature = "enabled"));

thread_local! {
    static PLANTED: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// A fault, known by its name. Two crates that list the same name make the mistake together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mutant(pub &'static str);

impl Mutant {
    /// Whether this thread runs with the fault.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        ENABLED && PLANTED.get() == Some(self)
    }

    /// Whether `test` panics while the fault is planted.
    pub fn breaks(self, test: fn()) -> bool {
        with(self, || std::panic::catch_unwind(test).is_err())
    }
}

/// Whether this thread runs with any fault.
#[must_use]
pub fn is_any_planted() -> bool {
    ENABLED && PLANTED.get().is_some()
}

/// Calls `run` with a fault, or none, planted in this thread. A panic removes the fault, too.
///
/// # Panics
/// If a fault is given and [`ENABLED`] is false.
pub fn with<T>(mutant: impl Into<Option<Mutant>>, run: impl FnOnce() -> T) -> T {
    struct Restore(Option<Mutant>);
    impl Drop for Restore {
        fn drop(&mut self) {
            PLANTED.set(self.0);
        }
    }

    let mutant = mutant.into();
    assert!(
        ENABLED || mutant.is_none(),
        "an optimised build plants faults only with `--features planted/enabled`"
    );
    let _restore = Restore(PLANTED.replace(mutant));
    run()
}

/// Makes a mistake if a fault of the calling crate's `mutants` is planted, as in `hook!(NO_SYNC => return)`
/// or `hook!(NO_SYNC if is_last => return)`. `hook!(NO_SYNC => let is_synced = true)` shadows a variable
/// with a wrong value, so that the variable need not be mutable.
#[macro_export]
#[expect(clippy::crate_in_macro_def, reason = "each crate has its own faults")]
macro_rules! hook {
    ($mutant:ident $(if $condition:expr)? => let $name:ident = $wrong:expr) => {
        let $name = if crate::mutants::$mutant.is_planted() $(&& $condition)? { $wrong } else { $name };
    };
    ($mutant:ident $(if $condition:expr)? => $mistake:expr) => {
        if crate::mutants::$mutant.is_planted() $(&& $condition)? {
            $mistake;
        }
    };
}

/// Defines a constant for each fault of a crate, and `ALL`.
#[macro_export]
macro_rules! mutants {
    ($($(#[$doc:meta])* $constant:ident = $name:literal,)+) => {
        $($(#[$doc])* pub const $constant: $crate::Mutant = $crate::Mutant($name);)+
        /// All planted faults of this crate.
        pub const ALL: &[$crate::Mutant] = &[$($constant),+];
    };
}

/// Defines a test that plants faults.
#[cfg(any(debug_assertions, feature = "enabled"))]
#[macro_export]
macro_rules! planting_test {
    ($test:item) => {
        #[test]
        $test
    };
}

/// Defines a test that plants faults. This build has no hooks, so it lists the test as ignored.
#[cfg(not(any(debug_assertions, feature = "enabled")))]
#[macro_export]
macro_rules! planting_test {
    ($test:item) => {
        #[test]
        #[ignore = "needs an unoptimised build, or --features planted/enabled"]
        $test
    };
}

/// Defines a test: each of the named tests fails while its fault is planted.
#[macro_export]
macro_rules! caught {
    ($($mutant:path => $test:path,)+) => {
        $crate::planting_test! {
            fn planted_faults_are_caught() {
                $(assert!($mutant.breaks($test), stringify!($mutant));)+
            }
        }
    };
}
