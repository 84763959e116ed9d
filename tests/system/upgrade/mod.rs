//! Upgrades from the real binaries of earlier commits, which `.ci/release-binary` builds from the
//! repository's history. Run them with `cargo test --test system upgrade:: -- --ignored`.
//!
//! `.ci/run` runs the tests that have the last release in their names, and `.ci/soak` runs all.

mod binaries;
mod fronts;
mod moving;
mod page;
mod refusals;
mod rolling;
mod strings;
