//! Upgrades from the real binaries of earlier commits, which `.ci/release-binary` builds from the
//! repository's history. Run them with `cargo test --test upgrade -- --ignored`.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod binaries;
mod moving;
mod page;
mod refusals;
mod rolling;
