//! The requests of a recovery to backups.

use ramkeep_rpc::outbound::OutboundEnd;
use ramkeep_server::core::OutboundPurpose;
use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::certificate::{Certificate, CertificateKey};
use ramkeep_wire::coordinator::ServerState::{Crashed, Up};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::order::{
    LogEnd, LostTablet, OrderCommand, OrderReply, RecoveryOrder, TabletGrant,
};
use ramkeep_wire::{
    EndedClients, KeyHash, LogPosition, Party, ReplicationEpoch, SegmentId, TableId, postcards,
};

use crate::stage::{BOTH, ME, Stage, list};

use super::{DEAD, OTHER, SECOND, TICK, broken};

pub(crate) fn whole() -> TabletGrant {
    TabletGrant { table: TableId(1), first: KeyHash(0), last: KeyHash(u64::MAX) }
}

/// An order to replay a log of which nothing but its end is known.
pub(crate) fn recovery() -> RecoveryOrder {
    RecoveryOrder {
        ended: EndedClients::default(),
        master: DEAD,
        key: CertificateKey([4; 32]),
        end: LogEnd {
            segment: SegmentId(9),
            length: 100,
            epoch: ReplicationEpoch(1),
            certificate: Certificate::NONE,
        },
        attempt: 1,
        tablets: vec![LostTablet { range: whole(), takeover: LogPosition::ZERO }],
        given_up: None,
        unused: 0,
        last: None,
    }
}

/// A recovery is under way, for which another server is asked.
fn recovering() -> Stage {
    let servers = [(OTHER.0, Up), (DEAD.0, Crashed)];
    let mut stage = Stage::enlisted(BOTH, 0, list(1, &servers));
    let reply = stage.order(5, OrderCommand::Recover(recovery()));
    assert!(matches!(reply, OrderReply::Recovering { .. }), "{reply:?}");
    stage.run(TICK);
    stage
}

#[test]
fn a_recovery_asks_over_connections_of_its_own_and_is_told_what_is_lost() {
    let ends = [OutboundEnd::Nobody, broken(), OutboundEnd::Unclear("slow".to_owned())];
    for end in ends {
        let mut stage = recovering();
        let asked = stage.take_connects(OutboundPurpose::Fetches);
        assert_eq!(asked.len(), 1);
        assert_eq!(asked[0].to, Party::server(OTHER));
        stage.down(asked[0].connection, &end);
        // The retry comes before the request would time out.
        stage.run(SECOND / 2);
        assert!(!stage.take_connects(OutboundPurpose::Fetches).is_empty());
    }
    // It hangs: the connection is given up, and made again.
    let mut stage = recovering();
    let asked = stage.take_connects(OutboundPurpose::Fetches).remove(0);
    stage.up(asked.connection, asked.to);
    let request = stage.sent.iter().find(|sent| sent.connection == asked.connection);
    let request: BackupRequest = postcards::decode(&request.unwrap().payload).unwrap();
    let after = None;
    assert_eq!(request, BackupRequest::Inventory { master: DEAD, after });
    stage.run(SECOND * 2);
    assert!(stage.closed.contains(&asked.connection));
    assert!(!stage.take_connects(OutboundPurpose::Fetches).is_empty());
}

#[test]
fn answers_that_make_no_sense_end_the_connection() {
    let mut stage = recovering();
    let asked = stage.take_connects(OutboundPurpose::Fetches).remove(0);
    stage.up(asked.connection, asked.to);
    let sent = stage.sent.pop_back().unwrap();
    stage.receive(asked.connection, sent.header.reply(Kind::BackupResponse), b"?");
    assert!(stage.closed.contains(&asked.connection));
    stage.run(SECOND);
    assert!(!stage.take_connects(OutboundPurpose::Fetches).is_empty());
}

#[test]
fn connections_for_recoveries_go_with_the_last_of_them() {
    let mut stage = recovering();
    let asked = stage.take_connects(OutboundPurpose::Fetches).remove(0);
    stage.up(asked.connection, asked.to);
    let mut over = list(2, &[(OTHER.0, Up), (DEAD.0, Crashed)]);
    over.servers[1].recovered = true;
    stage.order(5, OrderCommand::UpdateServers(over));
    stage.run(TICK);
    assert!(stage.closed.contains(&asked.connection));
}

#[test]
fn what_its_own_backup_holds_is_answered_by_a_call() {
    let servers = [(ME.0, Up), (DEAD.0, Crashed)];
    let mut stage = Stage::enlisted(BOTH, 0, list(1, &servers));
    let reply = stage.order(5, OrderCommand::Recover(recovery()));
    assert!(matches!(reply, OrderReply::Recovering { .. }), "{reply:?}");
    stage.run(SECOND);
    assert!(stage.take_connects(OutboundPurpose::Fetches).is_empty());
    // It has said that it has nothing: there is nobody else.
    let reply = stage.order(5, OrderCommand::Recover(recovery()));
    assert!(matches!(reply, OrderReply::CannotProve { .. }), "{reply:?}");
}

#[test]
fn what_a_backup_answers_reaches_the_recovery() {
    let mut stage = recovering();
    let asked = stage.take_connects(OutboundPurpose::Fetches).remove(0);
    stage.up(asked.connection, asked.to);
    let sent = stage.sent.pop_back().unwrap();
    let nothing = postcards::encode(&BackupResponse::Inventory(Vec::new()));
    stage.receive(asked.connection, sent.header.reply(Kind::BackupResponse), &nothing);
    stage.run(TICK);
    let reply = stage.order(5, OrderCommand::Recover(recovery()));
    assert!(matches!(reply, OrderReply::CannotProve { .. }), "{reply:?}");
}

planted::caught! {
    ramkeep_server::mutants::FORGET_LOST_FETCH => a_recovery_asks_over_connections_of_its_own_and_is_told_what_is_lost,
    ramkeep_rpc::mutants::FORGET_LOST_CALLS => a_recovery_asks_over_connections_of_its_own_and_is_told_what_is_lost,
}
