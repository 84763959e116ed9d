//! No write to a replaced table is acknowledged once its successor is visible.

use ramkeep_command_runtime::{CoordinatorClient, CredentialArgs};
use ramkeep_wire::coordinator::Request;
use rustix::process::Signal;

use super::support::{Place, client};
use crate::harness::{await_that, send, suspend};
use crate::redis::support::{cluster_with_front, connect};

/// The flags of a cluster that declares no paused server crashed.
const FLAGS: &str = "--servers=2 --replicas=1 --suspect-after=30s";

#[test]
fn a_running_front_and_a_client_leave_the_old_table_before_the_new_one_is_visible() {
    let (cluster, address) = cluster_with_front(FLAGS);
    let place = Place::new();
    let client = client(&cluster);
    let mut front = connect(&address);
    assert_eq!(front.ask("SET key saved"), "+OK");
    place.run_on(&cluster, "create").json();
    assert_eq!(front.ask("SET key later"), "+OK");
    let table = client.open_table("db0").unwrap();
    let old = table.id();

    let restore = place.start_on(&cluster, "restore --replace");
    await_that("the new table is visible", || {
        assert_eq!(front.ask("SET traffic 1"), "+OK");
        client.open_table("db0").unwrap().id() != old
    });
    let restored = client.open_table("db0").unwrap();
    for key in 0..16 {
        let version = table.write([key], "v").unwrap();
        assert_eq!(restored.read([key]).unwrap().map(|object| object.version), Some(version));
    }
    assert_eq!(front.ask("GET key"), "saved");
    let done = restore.wait();
    assert_eq!((done.code(), &*done.stderr()), (0, ""));
}

#[test]
fn a_replacement_waits_for_every_master_and_needs_no_sender_to_end() {
    let (cluster, address) = cluster_with_front(FLAGS);
    let client = client(&cluster);
    let mut front = connect(&address);
    assert_eq!(front.ask("SET key old"), "+OK");
    let old = client.open_table("db0").unwrap();
    let new = client.create_spread_table("new").unwrap();
    new.write("key", "new").unwrap();

    let paused = cluster.of_role("server")[0].pid;
    suspend(paused);
    ramkeep_command_runtime::runtime::block_on(async {
        let identity = CredentialArgs::default().identity()?;
        let coordinators = CoordinatorClient::new(&cluster.addresses, identity)?;
        coordinators.status().await?;
        let request = Request::ReplaceTables(vec![(new.id(), "db0".to_owned())]);
        let decided = async {
            // This changes nothing, and is refused once the table waits for its new name.
            let rename = Request::RenameTables(vec![(new.id(), "new".to_owned())]);
            while coordinators.ask(&rename).await.is_ok() {}
            Ok(())
        };
        tokio::select! {
            answer = coordinators.ask(&request) => panic!("a master has not let go: {answer:?}"),
            decided = decided => decided,
        }
    })
    .unwrap();
    assert_eq!(client.open_table("db0").unwrap().id(), old.id());
    assert!(client.drop_table("new").is_err());

    send(paused, Signal::CONT);
    await_that("it has the name", || client.open_table("db0").unwrap().id() == new.id());
    old.write("later", "v").unwrap();
    assert_eq!(old.id(), new.id());
    assert_eq!([front.ask("GET key"), front.ask("GET later")], ["new", "v"]);
}
