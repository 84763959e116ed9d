//! Tables take the place of others by one command, once no master serves the old ones.

use ramkeep_coordinator::mutants;
use ramkeep_wire::{MapVersion, ProtocolVersion};

use super::*;

fn replace(names: &[(TableId, &str)]) -> Command {
    Command::ReplaceTables(names.iter().map(|(id, to)| (*id, (*to).into())).collect())
}

/// A cluster of the newest version with two masters.
fn cluster() -> (State, [ServerId; 2]) {
    let mut state = bootstrapped();
    let servers = [1, 2].map(|nonce| up(&mut state, nonce));
    (state, servers)
}

fn confirm(state: &mut State, owner: ServerId, tables: &[TableId]) {
    close_all(state);
    let tables = tables.to_vec();
    decide(state, &Command::TablesDropped { owner, tables });
}

fn named(state: &State, name: &str) -> Option<TableId> {
    Some(state.tables().by_name(name)?.table.table)
}

#[test]
fn safety_tables_get_their_names_only_when_no_master_serves_the_old_ones() {
    let (mut state, [first, second]) = cluster();
    let [a, b, x, y, z] = ["a", "b", "x", "y", "z"].map(|name| made(&mut state, name));
    let known = state.map_version();
    let mut copy = Vec::new();
    state.tablet_map(MapVersion(0)).apply_to(&mut copy);
    let holders = |state: &State| ["a", "b", "c"].map(|name| named(state, name));
    let command = replace(&[(x, "a"), (y, "b"), (z, "c")]);
    assert_eq!(decide(&mut state, &command), Applied::Table(a));
    confirm(&mut state, first, &[a, b]);
    confirm(&mut state, second, &[a]);
    assert_eq!(holders(&state), [Some(a), Some(b), None]);

    // The decision outlives a restart, and a repeated request changes nothing.
    let mut restarted = State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap();
    assert_eq!(decide(&mut restarted, &command), Applied::Table(a));
    assert_eq!(restarted, state);

    // A crashed master may serve until it is fenced.
    crash(&mut restarted, second);
    assert_eq!(holders(&restarted), [Some(a), Some(b), None]);
    decide(&mut restarted, &Command::Fenced { server: second });
    confirm(&mut state, second, &[b]);
    for mut state in [restarted, state] {
        assert_eq!(holders(&state), [Some(x), Some(y), Some(z)]);
        let mut copy = copy.clone();
        state.tablet_map(known).apply_to(&mut copy);
        let listed = Vec::from_iter(copy.iter().map(|mapped| (mapped.table, &*mapped.name)));
        assert_eq!(listed, [(x, "a"), (y, "b"), (z, "c")]);
        let before = state.clone();
        assert_eq!(decide(&mut state, &command), Applied::Done);
        assert_eq!(state, before);
    }
}

#[test]
fn nothing_takes_a_promised_name_or_the_table_that_waits_for_it() {
    let (mut state, _) = cluster();
    let [_, x, y, other] = ["a", "x", "y", "other"].map(|name| made(&mut state, name));
    decide(&mut state, &replace(&[(x, "a"), (y, "b")]));
    assert!(state.tables().is_dropping("b"), "a creation waits");
    let before = state.clone();
    for command in [
        create("a"),
        create("b"),
        drop_once("x", None),
        Command::RenameTables(vec![(x, "free".into())]),
        Command::RenameTables(vec![(other, "b".into())]),
        replace(&[(other, "a")]),
        replace(&[(other, "x")]),
        replace(&[(x, "other")]),
    ] {
        assert_invalid(&mut state, &command);
        assert_eq!(state, before);
    }
}

#[test]
fn one_replacement_that_is_refused_stops_all() {
    let (mut state, _) = cluster();
    let [a, x, y, gone] = ["a", "x", "y", "gone"].map(|name| made(&mut state, name));
    decide(&mut state, &drop_once("gone", None));
    let before = state.clone();
    for second in [(gone, "b"), (TableId(9), "b"), (y, ""), (y, "a"), (a, "b")] {
        assert!(state.apply(&replace(&[(x, "a"), second])).is_err());
        assert_eq!(state, before);
    }
}

#[test]
fn a_free_name_is_taken_at_once_and_that_of_a_dropped_table_when_it_is_gone() {
    let (mut state, servers) = cluster();
    let [a, x, y] = ["a", "x", "y"].map(|name| made(&mut state, name));
    assert_eq!(decide(&mut state, &replace(&[(y, "b")])), Applied::Done);
    assert_eq!(named(&state, "b"), Some(y));
    decide(&mut state, &drop_once("a", None));
    assert_eq!(decide(&mut state, &replace(&[(x, "a")])), Applied::Table(a));
    for owner in servers {
        assert_eq!(named(&state, "a"), Some(a));
        confirm(&mut state, owner, &[a]);
    }
    assert_eq!(named(&state, "a"), Some(x));
}

#[test]
fn safety_a_table_has_a_successor_only_once_a_restore_has_taken_it_away() {
    let (mut state, servers) = cluster();
    let [first, second, third, other] = ["a", "x", "y", "z"].map(|name| made(&mut state, name));
    for (old, new) in [(first, second), (second, third)] {
        decide(&mut state, &replace(&[(new, "a")]));
        for owner in servers {
            assert_eq!(state.successor_of(old), None);
            confirm(&mut state, owner, &[old]);
        }
        assert_eq!([first, old].map(|table| state.successor_of(table)), [Some(new); 2]);
    }
    assert_eq!(State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap(), state);

    decide(&mut state, &drop_once("a", None));
    decide(&mut state, &replace(&[(other, "a")]));
    servers.into_iter().for_each(|owner| confirm(&mut state, owner, &[third]));
    assert_eq!(named(&state, "a"), Some(other));
    assert_eq!([first, second, third].map(|table| state.successor_of(table)), [None; 3]);
}

planted::caught! {
    mutants::SUCCESSOR_BEFORE_DROP => safety_a_table_has_a_successor_only_once_a_restore_has_taken_it_away,
    mutants::REPLACE_BEFORE_DROP => safety_tables_get_their_names_only_when_no_master_serves_the_old_ones,
}
