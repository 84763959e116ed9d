//! Upgrades from the real binaries of earlier commits, which `.ci/release-binary` builds from the
//! repository's history. Run them with `cargo test --test system upgrade:: -- --ignored`.
//!
//! `.ci/soak upgrade` runs these tests.

mod binaries;
mod fronts;
mod moving;
mod page;
mod refusals;
mod rolling;
