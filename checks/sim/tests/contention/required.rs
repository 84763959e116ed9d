//! A commit that requires a lock, whose holder does not know yet that it has lost it.

use std::time::Duration;

use ramkeep_client::Error;
use ramkeep_wire::Version;

use super::rig::{Rig, TABLE};
use super::{Body, LONG, TRANSFER, Task, run};

/// Writes the lock's key, and returns its version.
fn take_lock(rig: &mut Rig) -> Version {
    run(rig, Body { reads: &[], takes: Duration::ZERO, changes: &[("lock", Some("holder"))] }, 0)
        .unwrap();
    let owned = rig.store.tablets().owned(TABLE, b"lock").unwrap();
    rig.store.read(&rig.store.pin(), owned).object.unwrap().version
}

fn commit(rig: &mut Rig, required: Version) -> Result<(), Error> {
    let mut task = Task::new(rig, TRANSFER, LONG);
    task.attempt.require_version(TABLE, "lock".into(), required);
    task.commit(rig)?;
    (0..10).for_each(|_| rig.step());
    let reserved = task.attempt.repeat(&rig.session, rig.now + LONG / 2, || (rig.wall(), 0));
    assert_eq!(reserved.len(), TRANSFER.changes.len(), "a retry leaves the lock free for renewals");
    rig.session.take(task.begun.remove(0).unwrap()).map(drop)
}

#[test]
fn a_commit_fails_once_the_lock_that_it_requires_has_another_holder() {
    let mut rig = Rig::new();
    let first = take_lock(&mut rig);
    assert_eq!(commit(&mut rig, first), Ok(()));
    let second = take_lock(&mut rig);
    assert_eq!(commit(&mut rig, first), Err(Error::Conflict));
    assert_eq!(commit(&mut rig, second), Ok(()));
}

planted::caught! {
    ramkeep_client::mutants::COMMIT_TRUSTS_GUARD => a_commit_fails_once_the_lock_that_it_requires_has_another_holder,
}
