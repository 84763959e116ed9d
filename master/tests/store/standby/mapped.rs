//! A page of a real mapped file becomes zeros in the middle of an operation (rule `copy-then-verify`).

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_master::store::{Follower, LentReplica, MasterLease, WallClock};
use ramkeep_memory::SharedFile;
use ramkeep_wire::WallTime;
use ramkeep_wire::data::{Op, Status};

use super::{master, place_of};
use crate::rig::{
    Connection, CrashedLog, MASTER, Reply, ask, call, contents, empty, header, listing,
    make_durable,
};

const VALUE: [u8; 1_000] = [7; _];

/// A read asks the clock about an object's deadline after it has verified the object, and before it
/// sends the value. So this clock erases the end of the value from the file.
#[test]
fn a_value_that_is_erased_from_the_file_during_a_read_is_sent_whole() {
    let master = master();
    let mut client = Connection::default();
    client.gives.ttl = Some(Duration::from_secs(1));
    let version = call(&master, &mut client, ask(Op::Write, b"k", &VALUE)).version;
    let (segment, last) = place_of(&master, b"k");
    master.writer().close_head();
    make_durable(&master);

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("frames");
    let bytes = contents(&master, segment);
    let mut frame = SharedFile::open(&path, bytes.len()).unwrap().region(0..bytes.len()).unwrap();
    frame.write(0, &bytes);
    let mut log = listing(&master, |_| true);
    let replica = log.segments.get_mut(&segment).unwrap().as_mut().unwrap();
    *replica = LentReplica::new(replica.certificate, Arc::new(frame.lend(0..bytes.len())));
    let standby = empty(45);
    let mut follower = Follower::new(&standby, MASTER).unwrap();
    follower.follow(log);
    CrashedLog::of_master(&master).take_over(&standby, follower).unwrap().unwrap();

    let file = File::options().write(true).open(&path).unwrap();
    let clock = || {
        file.write_all_at(&[0; 100], last as u64 - 99).unwrap();
        WallTime(0)
    };
    let (request, ids) = client.request(&[ask(Op::Read, b"k", b"")]);
    let mut batch = client.session.begin(&standby, WallClock(&clock), &mut client.out);
    batch.run_envelope(&header(), &request).unwrap();
    batch.end(|| MasterLease::Held);
    let is_whole = client.replies()[&ids[0]] == Reply::new(Status::Ok, version.0, &VALUE);
    assert!(is_whole, "the reply is not the value that was written");

    assert_eq!(client.read(&standby, b"k").unwrap().status, Status::RetryLater);
    assert_eq!(standby.absorbing().unwrap().1.damaged, Some(segment));
}
