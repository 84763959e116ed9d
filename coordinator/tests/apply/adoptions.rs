//! Adoptions in the state: a crashed master's log stays while another log needs its segments.

use ramkeep_wire::ProtocolVersion;

use super::recoveries::{crashed, is_recovered, states};
use super::*;

const TAKEOVER: LogPosition = LogPosition(500);

fn adopted(master: ServerId, attempt: u32, by: ServerId, table: TableId) -> Command {
    let taken = vec![(range(table, 0, u64::MAX), TAKEOVER)];
    Command::PartitionAdopted { master, attempt, by, taken }
}

/// As [`crashed`], where the first of the others has adopted the log.
fn taken_over() -> (State, ServerId, [ServerId; 2], TableId) {
    let (mut state, dead, others @ [standby, _], table) = crashed();
    let list = state.list_version();
    decide(&mut state, &Command::RaiseVersion { version: ProtocolVersion::NEWEST, list });
    decide(&mut state, &Command::Fenced { server: dead });
    decide(&mut state, &plan(dead, 7, &[(&[range(table, 0, u64::MAX)], standby)]));
    decide(&mut state, &adopted(dead, 1, standby, table));
    assert_eq!(states(&state, table), [(standby, TabletState::Assigning, TAKEOVER)]);
    (state, dead, others, table)
}

#[test]
fn an_adopted_log_stays_until_its_own_standby_ends_the_adoption() {
    let (mut state, master, [standby, other], _) = taken_over();
    decide(&mut state, &Command::AdoptionEnded { master, by: other });
    decide(&mut state, &Command::AdoptionEnded { master: other, by: standby });
    assert!(!is_recovered(&state, master));
    decide(&mut state, &Command::AdoptionEnded { master, by: standby });
    assert!(is_recovered(&state, master) && state.adopted_by(standby).is_none());
}

#[test]
fn the_adoption_of_a_crashed_standby_ends_only_with_its_recovery() {
    let (mut state, master, [standby, other], table) = taken_over();
    let whole = range(table, 0, u64::MAX);
    crash(&mut state, standby);
    decide(&mut state, &Command::Fenced { server: standby });
    let late = state.apply(&Command::AdoptionEnded { master, by: standby });
    assert_eq!(late, Err(Refused::Crashed));
    decide(&mut state, &plan(standby, 7, &[(&[whole], other)]));
    assert_invalid(&mut state, &adopted(standby, 1, other, table));
    assert!(!is_recovered(&state, master));
    decide(&mut state, &recovered(standby, 1, other, &[(whole, 900)]));
    assert!(is_recovered(&state, master) && is_recovered(&state, standby));
    assert_eq!(state.adoptions().count(), 0);
}

#[test]
fn a_snapshot_of_the_state_keeps_adoptions() {
    let (state, master, [standby, _], _) = taken_over();
    let loaded = State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap();
    let log = loaded.adopted_by(standby).unwrap();
    assert_eq!((log.master, log.key, log.takeover), (master, CertificateKey([1; 32]), TAKEOVER));
    assert_eq!(log.tablets[0].takeover, LogPosition(77));
    assert_eq!(loaded.to_bytes(), state.to_bytes());
}

#[test]
fn a_refused_adoption_changes_nothing() {
    let (mut state, dead, [standby, other], table) = crashed();
    let list = state.list_version();
    decide(&mut state, &Command::RaiseVersion { version: ProtocolVersion::NEWEST, list });
    decide(&mut state, &plan(dead, 7, &[(&[range(table, 0, u64::MAX)], standby)]));
    let before = state.to_bytes();
    assert_invalid(&mut state, &adopted(dead, 1, other, table));
    assert_invalid(&mut state, &adopted(dead, 2, standby, table));
    assert_eq!(state.to_bytes(), before);
}

#[test]
fn an_adoption_that_is_found_lets_the_tablets_wait_for_the_crashed_standby() {
    let (mut state, master, [by, _], table) = crashed();
    let list = state.list_version();
    decide(&mut state, &Command::RaiseVersion { version: ProtocolVersion::NEWEST, list });
    decide(&mut state, &plan(master, 7, &[(&[range(table, 0, u64::MAX)], by)]));
    let found = Command::AdoptionFound { master, by, takeover: TAKEOVER };
    assert_invalid(&mut state, &found);
    crash(&mut state, by);
    decide(&mut state, &found);
    assert_eq!(states(&state, table), [(by, TabletState::Down, TAKEOVER)]);
    assert_eq!(state.adopted_by(by).unwrap().tablets[0].takeover, LogPosition(77));
    for server in [master, by] {
        decide(&mut state, &Command::Fenced { server });
        assert!(!is_recovered(&state, server));
    }
    assert_invalid(&mut state, &found);
}

planted::caught! {
    ramkeep_coordinator::mutants::ADOPTED_FREED_EARLY => an_adopted_log_stays_until_its_own_standby_ends_the_adoption,
}
