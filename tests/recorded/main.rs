//! What each release stored, what the latest one sent, and the proof that this build still understands all of it.
//!
//! # Invariants
//! 1. A folder of `releases/` comes from that release's own binary and types, and never changes.
//!    Only its transcripts go, when the next release is recorded.
//! 2. Only the recorder and `refusals.rs` need an old binary.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod archive;
// These tests need only a part of the client.
#[allow(dead_code)]
#[path = "../system/redis/client.rs"]
mod client;
mod decisions;
mod degraded;
mod directories;
mod features;
mod history;
mod messages;
mod opening;
mod payloads;
mod power;
mod refusals;
mod relay;
mod sampler;
mod scripts;
mod second_history;
mod testbed;
mod transcripts;
mod version_14;
mod version_15;
mod version_16;
mod version_17;

use std::fs;
use std::path::{Path, PathBuf};

/// The commits of 0.1.0 to 0.1.7, which name their folders.
const RELEASES: [&str; 8] =
    ["d219275", "0debb9e4", "e4e134cc", "f5169a81", "d43c553b", "4d98b8e7", "58ddfbfe", "8f24e671"];
/// The releases without the clusters of `second_history.rs` and `degraded.rs`, which take megabytes.
/// 0.1.0 lacks their features, and the others have their new formats in `version_16.rs` and `version_17.rs`.
const SMALL_RELEASES: [&str; 5] = ["d219275", "d43c553b", "4d98b8e7", "58ddfbfe", "8f24e671"];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recorded")
}

/// The folder of each recorded release.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(folder().join("releases")).unwrap();
    let mut releases: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    releases.sort();
    for commit in RELEASES {
        assert!(releases.iter().any(|release| release.ends_with(commit)), "{commit}");
    }
    releases
}

/// The folder of the only release whose processes this build talks to.
fn latest_release() -> PathBuf {
    folder().join("releases").join(RELEASES[RELEASES.len() - 1])
}

/// The folders of the releases from this position in [`RELEASES`] on.
fn releases_from(first: usize) -> impl Iterator<Item = PathBuf> {
    RELEASES[first..].iter().map(|commit| folder().join("releases").join(commit))
}

fn is_small(release: &Path) -> bool {
    SMALL_RELEASES.iter().any(|commit| release.ends_with(commit))
}

#[test]
#[ignore = "records a release; CONTRIBUTING.md has the command"]
fn record_a_release() {
    let variable = |name| std::env::var_os(name).unwrap_or_else(|| panic!("set {name}"));
    let binary = fs::canonicalize(variable("RECORD_BINARY")).unwrap();
    let release = folder().join("releases").join(variable("RECORD_RELEASE"));
    assert!(!release.exists(), "{release:?} is recorded already");
    let draft = tempfile::tempdir_in(folder()).unwrap();
    messages::record(draft.path());
    decisions::record(&binary, draft.path());
    transcripts::record_client(&binary, draft.path());
    let mut further = version_17::record(&binary, draft.path());
    further.extend(version_16::record(&binary, draft.path()));
    if !is_small(&release) {
        further.extend(second_history::record(&binary, draft.path()));
        further.extend(degraded::record(&binary, draft.path()));
    }
    history::record(&binary, draft.path(), further);
    fs::create_dir_all(folder().join("releases")).unwrap();
    fs::rename(draft.path(), release).unwrap();
    messages::write_unreleased();
}
