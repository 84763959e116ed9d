//! The server's core, stepped: joining, orders, lists, reports, links, and its end.

pub(crate) mod fetches;
mod probes;

use std::time::Duration;

use ramkeep_rpc::Batch;
use ramkeep_rpc::outbound::OutboundEnd;
use ramkeep_server::core::{OutboundPurpose, RECONNECT_DELAY, ServerEnd};
use ramkeep_wire::coordinator::ServerState::{Crashed, Joining, Up};
use ramkeep_wire::coordinator::{Refused, Request, Roles};
use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::{MAX_JUMP, MAX_UNSENT};
use ramkeep_wire::order::{Order, OrderCommand, OrderReply, ServerStatus};
use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus};
use ramkeep_wire::{
    ClusterId, ListVersion, Party, ReplicationEpoch, SegmentId, ServerId, TableId, postcards,
};

use crate::stage::{self, BOTH, ME, ONLY_BACKUP, Stage, ballot, list};
use fetches::recovery;

const OTHER: ServerId = ServerId(2);

const DEAD: ServerId = ServerId(3);

const SECOND: Duration = Duration::from_secs(1);

const TICK: Duration = Duration::from_millis(10);

fn broken() -> OutboundEnd {
    OutboundEnd::Closed("it broke".to_owned())
}

#[test]
fn a_server_enlists_and_says_who_it_is_on_connections_made_anew() {
    let mut stage = Stage::new(BOTH, 0);
    stage.start();
    stage.run(TICK);
    let Some(Request::Enlist(enlist)) = stage.requests.first() else {
        panic!("{:?}", stage.requests);
    };
    assert_eq!((enlist.roles, enlist.frames), (BOTH, 16));
    assert_eq!(enlist.addresses, ["server-7"]);
    assert_eq!(stage.adopted, [ME]);
    let [first, second] = &stage.take_connects(OutboundPurpose::Control)[..] else {
        panic!("one connection before it knew itself, one after");
    };
    assert_eq!(stage.closed, [first.connection]);
    assert_ne!(first.connection, second.connection);
    let backup = stage.core.backup().unwrap().lock();
    assert_eq!(backup.server(), Some(ME));
}

#[test]
fn a_server_whose_coordinators_are_another_clusters_says_so_once_and_does_not_hurry() {
    let other = ClusterId([9; 16]);
    let mut stage = Stage::enlisted(BOTH, 0, list(1, &[]));
    stage.foreign_cluster = Some(other);
    let outbound: Vec<_> = stage.take_connects(OutboundPurpose::Control);
    let connection = outbound.last().unwrap().connection;
    stage.down(connection, &broken());
    stage.run(SECOND);
    stage.take_connects(OutboundPurpose::Control);
    stage.run(10 * SECOND);
    assert_eq!(stage.foreign, [other]);
    let attempts = stage.take_connects(OutboundPurpose::Control).len();
    assert!((5..=20).contains(&attempts), "{attempts}");
    assert!(stage.ends.is_empty(), "it waits for its own");
    stage.foreign_cluster = None;
    stage.requests.clear();
    stage.run(2 * SECOND);
    assert!(!stage.requests.is_empty(), "and goes on with them");
}

#[test]
fn until_it_is_enlisted_nothing_is_served() {
    let mut stage = Stage::new(BOTH, 0);
    for kind in [Kind::Probe, Kind::StatusRequest, Kind::Order] {
        let refused = stage.ask(kind, Party::NONE, &[]).unwrap_err();
        assert_eq!(refused, Refusal::Party(Party::NONE));
    }
}

#[test]
fn a_server_that_is_not_wanted_ends() {
    let mut stage = Stage::new(BOTH, 0);
    stage.refuses = Some(Refused::Invalid("no".to_owned()));
    stage.start();
    assert!(matches!(stage.ends[..], [ServerEnd::Refused(_)]));
    assert_eq!(stage.core.next_timeout(), None);

    let mut stage = Stage::new(ONLY_BACKUP, 0);
    let other = ClusterId([9; 16]);
    let backup = stage.core.backup().unwrap().clone();
    backup.lock().assign(other, ServerId(1), 0).unwrap();
    stage.start();
    assert!(matches!(stage.ends[..], [ServerEnd::Frames(_)]));
}

#[test]
fn an_order_of_an_older_ballot_is_refused() {
    for roles in [BOTH, ONLY_BACKUP] {
        let mut stage = Stage::enlisted(roles, 0, list(1, &[]));
        assert_eq!(stage.order(6, OrderCommand::Probe), OrderReply::Done);
        let stale = OrderReply::StaleBallot(ballot(6));
        assert_eq!(stage.order(5, OrderCommand::Probe), stale);
        // The leader that answers a report has another by now.
        stage.ballot = ballot(8);
        stage.run(SECOND);
        let stale = OrderReply::StaleBallot(ballot(8));
        assert_eq!(stage.order(7, OrderCommand::Probe), stale);
        assert_eq!(stage.order(8, OrderCommand::Probe), OrderReply::Done);
    }
}

#[test]
fn an_order_that_no_coordinator_has_reached_deposes_nobody() {
    let mut stage = Stage::enlisted(BOTH, 0, list(1, &[]));
    assert_eq!(stage.order(6, OrderCommand::Probe), OrderReply::Done);
    let far = [
        (u64::MAX, OrderCommand::Probe),
        (7 + MAX_JUMP, OrderCommand::Probe),
        (6, OrderCommand::UpdateServers(list(u64::MAX, &[]))),
    ];
    for (round, command) in far {
        let ballot = ballot(round);
        let order = postcards::encode(&Order { ballot, command });
        let refused = stage.ask(Kind::Order, stage::LEADER, &order).unwrap_err();
        assert!(matches!(refused, Refusal::Malformed(_)), "{refused:?}");
    }
    assert_eq!(stage.order(6, OrderCommand::Probe), OrderReply::Done);
    assert_eq!(status(&mut stage).list, ListVersion(1));
    assert_eq!(stage.order(6 + MAX_JUMP, OrderCommand::Probe), OrderReply::Done);
}

#[test]
fn only_a_coordinator_gives_orders_and_without_a_master_there_is_none_to_replay() {
    let mut stage = Stage::enlisted(ONLY_BACKUP, 0, list(1, &[]));
    let refused = stage.ask(Kind::Order, Party::server(OTHER), &[]).unwrap_err();
    assert!(matches!(refused, Refusal::Malformed(_)));
    let refused = stage.ask(Kind::Replicate, Party::server(OTHER), &[]).unwrap_err();
    assert!(matches!(refused, Refusal::Malformed(_)));
    assert_eq!(stage.order(5, OrderCommand::TakeTablets(Vec::new())), OrderReply::NotReady);
    assert_eq!(stage.order(5, OrderCommand::DropTables(vec![TableId(1)])), OrderReply::Done);
    let reply = stage.order(5, OrderCommand::Recover(recovery()));
    assert!(matches!(reply, OrderReply::CannotRecover(_)), "{reply:?}");
}

#[test]
fn an_older_server_list_is_not_taken() {
    for roles in [BOTH, ONLY_BACKUP] {
        let mut stage = Stage::enlisted(roles, 0, list(5, &[]));
        stage.order(5, OrderCommand::UpdateServers(list(4, &[])));
        assert_eq!(status(&mut stage).list, ListVersion(5));
        stage.order(5, OrderCommand::UpdateServers(list(6, &[])));
        stage.list = list(6, &[]);
        assert_eq!(status(&mut stage).list, ListVersion(6));
        stage.take_reports();
        stage.run(SECOND);
        let reports = stage.take_reports();
        assert!(reports.iter().all(|report| report.list == ListVersion(6)));
    }
}

fn status(stage: &mut Stage) -> ServerStatus {
    let reply = stage.ask(Kind::StatusRequest, Party::NONE, &[]);
    postcards::decode(&reply.unwrap()).unwrap()
}

#[test]
fn what_does_not_fit_is_left_for_later() {
    let mut stage = Stage::enlisted(ONLY_BACKUP, 0, list(1, &[]));
    let header = Header::new(Kind::StatusRequest, 1, Party::NONE, Party::NONE);
    let mut bytes = Vec::new();
    envelope::append(&mut bytes, header, &[]);
    let bytes = bytes.repeat(4);
    let mut batch = Batch::new(&bytes);
    let mut out = vec![0; MAX_UNSENT];
    let now = stage.now;
    stage.core.handle_requests(now, Default::default(), &mut batch, &mut out).unwrap();
    assert_eq!(batch.taken(), bytes.len() / 4, "the one that fills it");
    out.clear();
    stage.core.handle_requests(now, Default::default(), &mut batch, &mut out).unwrap();
    assert_eq!(batch.taken(), bytes.len());
}

#[test]
fn the_backup_has_fenced_before_anybody_hears_that_a_list_is_known() {
    let has_fenced = |stage: &Stage| stage.core.backup().unwrap().lock().has_fenced(DEAD);
    let crashed = |version| list(version, &[(DEAD.0, Crashed)]);
    for roles in [BOTH, ONLY_BACKUP] {
        assert!(has_fenced(&Stage::enlisted(roles, 0, crashed(1))));
        // By an order.
        let mut stage = Stage::enlisted(roles, 0, list(1, &[]));
        assert!(!has_fenced(&stage));
        stage.order(5, OrderCommand::UpdateServers(crashed(2)));
        assert!(has_fenced(&stage));
        // By the answer to a report.
        let mut stage = Stage::enlisted(roles, 0, list(1, &[]));
        stage.list = crashed(2);
        stage.take_reports();
        while !has_fenced(&stage) {
            stage.run(Duration::from_millis(1));
            let mut reports = stage.take_reports().into_iter();
            assert!(reports.all(|report| report.list == ListVersion(1)));
        }
    }
}

#[test]
fn a_server_declared_crashed_ends_and_does_nothing_more() {
    let told: [fn(&mut Stage); 3] = [
        |stage| drop(stage.order(5, OrderCommand::UpdateServers(list(2, &[(ME.0, Crashed)])))),
        |stage| stage.list = list(2, &[(ME.0, Crashed)]),
        |stage| stage.refuses = Some(Refused::Crashed),
    ];
    for (roles, tell) in [BOTH, ONLY_BACKUP].into_iter().flat_map(|r| told.map(|t| (r, t))) {
        let mut stage = Stage::enlisted(roles, 0, list(1, &[(OTHER.0, Up)]));
        tell(&mut stage);
        stage.run(SECOND);
        assert!(matches!(stage.ends[..], [ServerEnd::Crashed]));
        assert!(stage.core.master().is_none_or(|master| master.is_fenced()));
        stage.requests.clear();
        stage.connects.clear();
        stage.refuses = None;
        stage.run(SECOND);
        assert_eq!((stage.requests.len(), stage.connects.len()), (0, 0));
        let refused = stage.ask(Kind::Probe, Party::server(OTHER), &[]);
        assert_eq!(refused, Err(Refusal::Stopping));
    }
}

#[test]
fn a_backup_that_says_it_was_declared_crashed_ends_no_server() {
    let mut stage = Stage::enlisted(BOTH, 1, list(1, &[(OTHER.0, Up)]));
    let connection = stage.take_connects(OutboundPurpose::Links)[0].connection;
    stage.up(connection, Party::server(OTHER));
    let link = stage.links().remove(0);
    let ack = ReplicateAck {
        segment: SegmentId(1),
        epoch: ReplicationEpoch(1),
        length: 0,
        status: ReplicateStatus::Fenced,
        flags: 0,
        lease_us: 0,
    };
    let header = Header::new(Kind::ReplicateAck, link.number(), Party::server(ME), Party::NONE);
    let mut bytes = Vec::new();
    envelope::append(&mut bytes, header, &ack.to_bytes());
    stage.acknowledge(&link, &bytes);
    stage.run(TICK);
    assert!(stage.ends.is_empty());
}

#[test]
fn reports_are_made_at_the_clusters_pace_or_as_the_lease_needs_them() {
    let with_backups = Roles { backup: false, ..BOTH };
    for (roles, replicas, wanted) in [(ONLY_BACKUP, 2, 10), (with_backups, 2, 10), (BOTH, 0, 20)] {
        let mut stage = Stage::enlisted(roles, replicas, list(1, &[]));
        stage.core.set_resident(4_711);
        stage.take_reports();
        stage.run(SECOND);
        let reports = stage.take_reports();
        assert!(reports.len().abs_diff(wanted) <= 1, "{}", reports.len());
        for report in reports {
            assert_eq!(report.server, ME);
            assert_eq!(report.resident, 4_711);
            assert_eq!(report.master.is_some(), roles.master);
            assert_eq!(report.backup.is_some(), roles.backup);
        }
    }
}

#[test]
fn a_master_keeps_one_connection_to_every_living_backup() {
    let servers = [(ME.0, Up), (OTHER.0, Up), (DEAD.0, Crashed), (4, Joining)];
    let mut stage = Stage::enlisted(BOTH, 2, list(1, &servers));
    let asked = stage.take_connects(OutboundPurpose::Links);
    let to: Vec<Party> = asked.iter().map(|asked| asked.to).collect();
    assert_eq!(to, [OTHER, ServerId(4)].map(Party::server));
    stage.run(SECOND);
    assert!(stage.take_connects(OutboundPurpose::Links).is_empty());
    asked.iter().for_each(|asked| stage.up(asked.connection, asked.to));
    assert_eq!(stage.links().len(), 2);
    // One breaks, and is made again after a back-off, under a higher number.
    let first = stage.links().remove(0);
    stage.down(asked[0].connection, &broken());
    assert!(*first.carrier.is_closed.lock());
    stage.run(RECONNECT_DELAY - TICK);
    assert!(stage.take_connects(OutboundPurpose::Links).is_empty());
    stage.run(TICK * 3);
    let again = stage.take_connects(OutboundPurpose::Links).remove(0);
    stage.up(again.connection, again.to);
    assert!(again.connection.number > asked[1].connection.number);
    // Events of the previous connection do not affect the current one.
    stage.down(asked[0].connection, &broken());
    stage.up(asked[0].connection, asked[0].to);
    let numbers: Vec<u64> = stage.links().iter().map(|link| link.number()).collect();
    assert_eq!(numbers, [asked[1].connection.number, again.connection.number]);
    // Connections to crashed servers are closed.
    stage.list = list(2, &[(ME.0, Up), (OTHER.0, Crashed), (4, Up)]);
    stage.run(SECOND);
    assert_eq!(stage.links().len(), 1);
    assert!(stage.closed.contains(&again.connection));
    assert!(*stage.carriers[2].is_closed.lock());
}

#[test]
fn messages_of_all_sizes_are_certified() {
    let mut stage = Stage::enlisted(BOTH, 2, list(1, &[(ME.0, Up), (7, Up), (8, Up), (9, Up)]));
    for asked in stage.take_connects(OutboundPurpose::Links).iter().rev() {
        stage.up(asked.connection, asked.to);
    }
    let plane = stage.core.plane().unwrap().clone();
    let links = stage.links();
    let writer = || plane.master().store().writer();
    for len in [100, 5_000, 100, 9_001] {
        writer().log_mut().append(&[NewEntry::Verbatim(&vec![7; len])], 1).unwrap();
        plane.drive_replication(stage.now);
        let mut last = Vec::new();
        for link in &links {
            let sent = std::mem::take(&mut *link.carrier.sent.lock());
            let mut state = None;
            let sent = sent.iter().map(|bytes| Batch::new(bytes).next().unwrap());
            for envelope in sent.filter(|envelope| envelope.header.kind == Kind::Replicate) {
                let message = Replicate::read(envelope.payload).unwrap();
                state = Some((message.length, message.certificate));
                let ack = ReplicateAck {
                    segment: message.segment,
                    epoch: message.epoch,
                    length: message.length,
                    status: ReplicateStatus::Done,
                    flags: message.flags & ramkeep_wire::replicate::flags::COMPLETE,
                    lease_us: 0,
                };
                let header = envelope.header.reply(Kind::ReplicateAck);
                let mut bytes = Vec::new();
                envelope::append(&mut bytes, header, &ack.to_bytes());
                stage.acknowledge(link, &bytes);
            }
            last.extend(state);
        }
        let head = writer().log_mut().certify(SegmentId(1), ReplicationEpoch(1));
        assert_eq!(last, vec![head; 2]);
    }
}

#[test]
fn an_idle_server_ticks_seldom_until_an_order_comes() {
    let mut stage = Stage::enlisted(BOTH, 0, list(1, &[]));
    stage.run(SECOND);
    stage.run(stage.core.next_timeout().unwrap().since(stage.now));
    assert_eq!(stage.core.next_timeout(), Some(stage.now + 5 * TICK));
    stage.order(5, OrderCommand::DropTables(vec![TableId(1)]));
    assert_eq!(stage.core.next_timeout(), Some(stage.now + TICK));
}

#[test]
fn replication_continues_on_the_connection_that_replaces_a_broken_one() {
    let mut stage = Stage::enlisted(BOTH, 1, list(1, &[(OTHER.0, Up)]));
    let asked = stage.take_connects(OutboundPurpose::Links).remove(0);
    stage.up(asked.connection, asked.to);
    stage.down(asked.connection, &broken());
    stage.run(10 * TICK);
    let asked = stage.take_connects(OutboundPurpose::Links).remove(0);
    stage.up(asked.connection, asked.to);
    assert!(!stage.carriers[1].sent.lock().is_empty());
}

planted::caught! {
    ramkeep_master::mutants::OBEY_OLD_BALLOTS => an_order_of_an_older_ballot_is_refused,
    ramkeep_rpc::mutants::KEEP_BROKEN_CONNECTION => replication_continues_on_the_connection_that_replaces_a_broken_one,
    ramkeep_server::mutants::KEEP_OLD_LINK => replication_continues_on_the_connection_that_replaces_a_broken_one,
    ramkeep_server::mutants::KNOW_BEFORE_FENCING => the_backup_has_fenced_before_anybody_hears_that_a_list_is_known,
    ramkeep_server::mutants::OUTLIVE_THE_DECISION => a_server_declared_crashed_ends_and_does_nothing_more,
}
