//! A process that can open no more files. The test runs alone, because the limit is per process.
#![cfg(feature = "shell")]

use std::fs::File;

use ramkeep_coordinator::shell::files::{Files, FilesError};
use ramkeep_wire::PeerId;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn a_snapshot_waits_for_a_file_and_the_journal_goes_on_meanwhile() {
    let directory = tempfile::tempdir().unwrap();
    let open = || Files::open(directory.path(), PeerId(1), [5; 16]).unwrap();
    let (mut files, _) = open();
    files.append(b"before").unwrap();

    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = Some(64);
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).unwrap();
    let mut others: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    let refused = files.save_image(b"state", &[]).unwrap_err();
    assert!(matches!(refused, FilesError::NotYet { .. }), "{refused}");
    files.append(b"meanwhile").unwrap();

    // One is enough.
    drop(others.pop());
    files.save_image(b"state", &[b"kept".to_vec()]).unwrap();
    drop((others, files));
    let (_, found) = open();
    assert_eq!(found.image, Some(b"state".to_vec()));
    assert_eq!(found.records, [b"kept".to_vec()]);
}
