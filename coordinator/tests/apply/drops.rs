//! A table is dropped or replaced only when its masters have settled its transactions.

use ramkeep_coordinator::mutants;
use ramkeep_wire::ProtocolVersion;

use super::*;

/// A cluster of the newest version, whose two masters serve table `t`.
fn cluster() -> (State, [ServerId; 2], TableId) {
    let mut state = bootstrapped();
    let servers = [1, 2].map(|nonce| up(&mut state, nonce));
    let table = served(&mut state, "t");
    (state, servers, table)
}

fn served(state: &mut State, name: &str) -> TableId {
    let table = made(state, name);
    for (owner, grant) in grants(state, table) {
        decide(state, &taken(owner, grant));
    }
    table
}

fn close(state: &mut State, owner: ServerId) {
    decide(state, &closed(state, owner));
}

fn is_dropping(state: &State, table: TableId) -> bool {
    state.table(table).unwrap().dropping.is_some()
}

#[test]
fn a_table_is_served_until_all_its_tablets_are_closed() {
    let (mut state, [first, second], table) = cluster();
    decide(&mut state, &drop_once("t", None));
    close(&mut state, first);
    assert!(state.table(table).unwrap().is_normal());
    assert_invalid(&mut state, &create("t"));
    let rename = Command::RenameTables(vec![(table, "saved".into())]);
    assert_eq!(state.apply(&rename), Err(Refused::NoSuchTable));

    let mut restarted = State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap();
    assert_eq!(restarted, state);
    close(&mut restarted, second);
    assert!(is_dropping(&restarted, table) && !restarted.is_drop_forced(table));
}

#[test]
fn safety_a_table_with_a_tablet_that_is_down_goes_only_by_force() {
    let (mut state, [first, second], table) = cluster();
    let names = vec![(served(&mut state, "new"), "t".to_owned())];
    crash(&mut state, second);
    decide(&mut state, &Command::Fenced { server: second });
    let client = leased(&mut state, 9);
    for command in [drop_once("t", once(client, 1)), Command::ReplaceTables(names.clone())] {
        assert_eq!(state.apply(&command), Err(Refused::NoMaster));
        assert!(!state.tables().is_dropping("t"));
    }

    for command in [Command::ForceDrop(table), Command::ForceReplace(names)] {
        let mut state = state.clone();
        assert_eq!(decide(&mut state, &command), Applied::Table(table));
        assert!(state.is_drop_forced(table));
        decide(&mut state, &Command::TablesDropped { owner: first, tables: vec![table] });
        assert!(state.table(table).is_none() && !state.is_drop_forced(table));
        let before = state.clone();
        decide(&mut state, &command);
        assert_eq!(state, before, "a repeat changes nothing");
    }
}

#[test]
fn safety_a_tablet_is_closed_again_by_its_next_owner() {
    let (mut state, [first, second], table) = cluster();
    decide(&mut state, &drop_once("t", None));
    let late = closed(&state, first);
    close(&mut state, second);
    crash(&mut state, second);
    decide(&mut state, &Command::Fenced { server: second });
    decide(&mut state, &late);
    assert_eq!(state.tablets_to_close().count(), 0, "the drop waits for the recovery");

    let (_, lost) = grants(&state, table).into_iter().find(|(owner, _)| *owner == second).unwrap();
    decide(&mut state, &plan(second, 1, &[(&[lost], first)]));
    let taken = vec![(lost, LogPosition(7))];
    decide(
        &mut state,
        &Command::PartitionRecovered { master: second, attempt: 1, by: first, taken },
    );
    decide(&mut state, &late);
    assert_eq!(state.tablets_to_close().count(), 2);
    close(&mut state, first);
    assert!(is_dropping(&state, table));
}

#[test]
fn force_ends_a_drop_or_a_replacement_that_waits() {
    let (mut state, [first, second], table) = cluster();
    let names = vec![(served(&mut state, "new"), "t".to_owned())];
    for waiting in [drop_once("t", None), Command::ReplaceTables(names.clone())] {
        for force in [Command::ForceDrop(table), Command::ForceReplace(names.clone())] {
            let mut state = state.clone();
            decide(&mut state, &waiting);
            crash(&mut state, second);
            decide(&mut state, &Command::Fenced { server: second });
            assert!(!is_dropping(&state, table));
            decide(&mut state, &force);
            decide(&mut state, &Command::TablesDropped { owner: first, tables: vec![table] });
            assert!(state.table(table).is_none(), "{waiting:?}, {force:?}");
        }
    }
}

#[test]
fn a_table_that_is_closing_gets_no_successor() {
    let (mut state, servers, table) = cluster();
    let new = served(&mut state, "new");
    decide(&mut state, &drop_once("t", None));
    decide(&mut state, &Command::ReplaceTables(vec![(new, "t".to_owned())]));
    servers.into_iter().for_each(|owner| close(&mut state, owner));
    for owner in servers {
        decide(&mut state, &Command::TablesDropped { owner, tables: vec![table] });
    }
    assert_eq!(state.tables().by_name("t").unwrap().table.table, new);
    assert_eq!(state.successor_of(table), None);
}

planted::caught! {
    mutants::DROP_WITHOUT_CLOSING => safety_a_table_with_a_tablet_that_is_down_goes_only_by_force,
    mutants::CLOSED_FOR_EVER => safety_a_tablet_is_closed_again_by_its_next_owner,
}
