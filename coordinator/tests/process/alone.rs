//! One coordinator, and servers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ramkeep_coordinator::shell::ShellError;
use ramkeep_rpc::{Caller as AnyCaller, Identity, Link, PollMode};
use ramkeep_wire::coordinator::{
    Answer, RecoveryReport, Refused, Request, ServerState, TabletState,
};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::{ListVersion, MapVersion, Party, ServerId};

use super::machines::{Caller, Group, POLL_INTERVAL, TIMEOUT, runtime};
use super::server::{Server, beat};

async fn state_of(caller: &mut Caller, server: ServerId) -> ServerState {
    let known = ListVersion(0);
    let answer = caller.ask(&Request::Servers { known }).await.answer;
    let Answer::Servers(Some(list)) = answer else {
        panic!("{answer:?}");
    };
    let mut servers = list.servers.iter();
    servers.find(|entry| entry.server == server).unwrap().state
}

async fn create(caller: &mut Caller) -> Answer {
    let name = "t".into();
    let once = None;
    let request = Request::CreateTable { name, once };
    caller.ask(&request).await.answer
}

#[test]
fn a_table_is_served_when_its_owner_has_taken_it_and_stays_through_a_restart() {
    let mut group = Group::alone();
    runtime().block_on(async {
        let mut caller = group.connect().await;
        let refused = create(&mut caller).await;
        assert_eq!(refused, Answer::Refused(Refused::NoMaster));
        let server = Server::start();
        let id = server.join(&mut caller, 3).await;
        while state_of(&mut caller, id).await != ServerState::Up {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let Answer::Table(table) = create(&mut caller).await else {
            panic!("no table");
        };
        let tablet = &table.tablets[0];
        assert_eq!((tablet.owner, tablet.state), (id, TabletState::Normal));
        let before = *server.orders.ballot.lock();
        group.stop(1);

        group.start(1).unwrap();
        let mut caller = group.connect().await;
        let known = MapVersion(0);
        let response = caller.ask(&Request::Map { known }).await;
        assert!(response.ballot > before);
        let Answer::Map(Some(map)) = response.answer else {
            panic!("no map");
        };
        assert_eq!(map.tables, [table]);
        assert_eq!(state_of(&mut caller, id).await, ServerState::Up);
        let name = "t".into();
        let once = None;
        let dropped = caller.ask(&Request::DropTable { name, once }).await;
        assert_eq!(dropped.answer, Answer::Dropped);
        assert_eq!(*server.orders.ballot.lock(), response.ballot);
    });
}

#[test]
fn a_server_whose_port_is_closed_is_declared_crashed() {
    let group = Group::alone();
    runtime().block_on(async {
        let mut caller = group.connect().await;
        let server = Server::start();
        let id = server.join(&mut caller, 3).await;
        server.serving.stop(Duration::ZERO).await;
        // The test's own limit of time is that of the runner.
        while state_of(&mut caller, id).await != ServerState::Crashed {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let refused = beat(&mut caller, id).await;
        assert_eq!(refused, Answer::Refused(Refused::Crashed));
    });
}

#[test]
fn the_backups_are_asked_what_they_hold_of_a_crashed_master() {
    let group = Group::alone();
    runtime().block_on(async {
        let mut caller = group.connect().await;
        let master = Server::start();
        let id = master.join(&mut caller, 3).await;
        assert!(matches!(create(&mut caller).await, Answer::Table(_)));
        let backup = Server::start();
        let other = backup.join(&mut caller, 4).await;
        master.serving.stop(Duration::ZERO).await;
        let report = loop {
            beat(&mut caller, other).await;
            let stuck = |report: &RecoveryReport| report.master == id && report.stuck;
            let recoveries = group.status().await.recoveries;
            if let Some(report) = recoveries.into_iter().find(stuck) {
                break report;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        assert!(report.phase.contains("segment 1 at server 2"), "{report:?}");
        assert_eq!(report.tablets, 1);
    });
}

#[test]
#[ignore = "long"]
fn a_silent_server_that_answers_probes_stays() {
    let group = Group::alone();
    runtime().block_on(async {
        let mut caller = group.connect().await;
        let server = Server::start();
        let id = server.join(&mut caller, 3).await;
        while server.orders.probes.load(Ordering::Relaxed) < 3 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        assert_ne!(state_of(&mut caller, id).await, ServerState::Crashed);
    });
}

#[test]
fn two_processes_never_share_a_directory() {
    let mut group = Group::alone();
    assert!(matches!(group.start(1), Err(ShellError::Files(_))));
    group.stop(1);
    assert!(group.start(1).is_ok());
}

#[test]
fn what_is_no_request_closes_the_connection_and_nothing_else() {
    let group = Group::alone();
    runtime().block_on(async {
        group.status().await;
        for payload in [&b""[..], &[0xff; 40], &[0; 100_000]] {
            let address = &group.peers[0].1;
            let identity = Identity::new(None);
            let link = Link::connect(address, &identity, Party::NONE, PollMode::Never).await;
            let caller = AnyCaller::new(link.unwrap());
            let answer = caller.call(Kind::CoordinatorRequest, payload, TIMEOUT);
            assert!(answer.await.is_err());
        }
        group.status().await;
    });
}
