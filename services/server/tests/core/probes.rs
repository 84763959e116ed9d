//! Probes of other servers, and the reports that follow.

use std::time::Duration;

use ramkeep_rpc::outbound::OutboundEnd;
use ramkeep_server::core::OutboundPurpose;
use ramkeep_wire::Party;
use ramkeep_wire::coordinator::ServerState::Up;
use ramkeep_wire::coordinator::{Request, Symptom};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::limits::PROBE_INTERVAL;
use ramkeep_wire::limits::PROBE_ROUND;

use crate::stage::{BOTH, ConnectRequest, ME, ONLY_BACKUP, Stage, list};

use super::{OTHER, SECOND, TICK, broken};

/// The symptoms that the leader was told of.
fn symptoms(stage: &mut Stage) -> Vec<Symptom> {
    let requests = std::mem::take(&mut stage.requests);
    let told = requests.into_iter().filter_map(|request| match request {
        Request::Suspect { server: OTHER, by: ME, symptom } => Some(symptom),
        Request::Suspect { .. } => panic!("{request:?}"),
        _ => None,
    });
    told.collect()
}

/// Runs until a peer is probed over a new connection.
fn probed(stage: &mut Stage) -> ConnectRequest {
    for _ in 0..1_000 {
        if let Some(asked) = stage.take_connects(OutboundPurpose::Probes).pop() {
            assert_eq!(asked.to, Party::server(OTHER));
            return asked;
        }
        stage.run(Duration::from_millis(1));
    }
    panic!("nobody is probed");
}

#[test]
fn what_a_probe_meets_is_told_as_the_symptom_that_it_is() {
    // After a failure, further probes come out of turn. So each case has a server of its own.
    let with_peer = || Stage::enlisted(ONLY_BACKUP, 0, list(1, &[(OTHER.0, Up)]));
    let mut stage = with_peer();
    let asked = probed(&mut stage);
    stage.down(asked.connection, &OutboundEnd::Nobody);
    stage.run(TICK);
    assert_eq!(symptoms(&mut stage), [Symptom::Refused]);
    // An inconclusive failure is noticed only by the timeout.
    let mut stage = with_peer();
    let asked = probed(&mut stage);
    stage.down(asked.connection, &OutboundEnd::Unclear("slow".to_owned()));
    stage.run(TICK);
    assert_eq!(symptoms(&mut stage), []);
    stage.run(PROBE_INTERVAL / 2);
    assert_eq!(symptoms(&mut stage), [Symptom::Silent]);
    let mut stage = with_peer();
    let asked = probed(&mut stage);
    stage.up(asked.connection, asked.to);
    stage.down(asked.connection, &broken());
    stage.run(TICK);
    assert_eq!(symptoms(&mut stage), [Symptom::Closed]);
    // A server that answers is not reported, and is probed again on the same connection.
    let mut stage = with_peer();
    let asked = probed(&mut stage);
    stage.sent.clear();
    stage.up(asked.connection, asked.to);
    for _ in 0..100 {
        stage.run(TICK);
        while let Some(sent) = stage.sent.pop_front() {
            assert_eq!(sent.connection, asked.connection);
            stage.receive(sent.connection, sent.header.reply(Kind::ProbeReply), &[]);
        }
    }
    assert_eq!(symptoms(&mut stage), []);
    assert!(stage.take_connects(OutboundPurpose::Probes).is_empty());
}

#[test]
fn one_that_hangs_is_probed_by_one_probe_at_a_time() {
    let mut stage = Stage::enlisted(ONLY_BACKUP, 0, list(1, &[(OTHER.0, Up)]));
    let asked = probed(&mut stage);
    stage.up(asked.connection, asked.to);
    stage.run(SECOND / 2);
    assert_eq!(stage.sent.len(), 1);
    stage.run(3 * PROBE_ROUND);
    let told = symptoms(&mut stage);
    assert!(told.len() > 2 && told.iter().all(|symptom| *symptom == Symptom::Silent));
}

#[test]
fn a_lost_link_to_a_backup_is_told_at_once() {
    let mut stage = Stage::enlisted(BOTH, 1, list(1, &[(OTHER.0, Up)]));
    let asked = stage.take_connects(OutboundPurpose::Links).remove(0);
    stage.up(asked.connection, asked.to);
    stage.requests.clear();
    stage.down(asked.connection, &broken());
    stage.run(TICK);
    assert_eq!(symptoms(&mut stage), [Symptom::Closed]);
}
