//! A table is dropped or replaced only when its masters have settled its transactions.

use ramkeep_coordinator::mutants;
use ramkeep_wire::access::{AccessChange, Rights, Scope};
use ramkeep_wire::coordinator::{Replacement, ReservedVersions};
use ramkeep_wire::limits::VERSION_STEP;
use ramkeep_wire::{ProtocolVersion, Version};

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

/// The command of a restore that has reserved its versions at this state.
fn restore(state: &State, names: &[(TableId, String)], is_forced: bool) -> Command {
    let versions = ReservedVersions { map: state.map_version(), reserved: Version(VERSION_STEP) };
    Command::Replace(Replacement {
        names: names.to_vec(),
        is_forced,
        narrows_rights: true,
        versions,
    })
}

/// Lets the owners confirm the spare versions that are due, and returns the number of those tablets.
fn confirm_spares(state: &mut State) -> usize {
    let due = Vec::from_iter(state.tables().tablets_without_spares().map(|(tablet, _)| *tablet));
    for tablet in &due {
        let grant = TabletGrant { table: tablet.table, first: tablet.first, last: tablet.last };
        let map = state.map_version();
        decide(state, &Command::TabletsPrepared { owner: tablet.owner, tablets: vec![grant], map });
    }
    due.len()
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
    crash(&mut state, second);
    decide(&mut state, &Command::Fenced { server: second });
    let names = vec![(served(&mut state, "new"), "t".to_owned())];
    let client = leased(&mut state, 9);
    for command in [drop_once("t", once(client, 1)), Command::ReplaceTables(names.clone())] {
        assert_eq!(state.apply(&command), Err(Refused::NoMaster));
        assert!(!state.tables().is_dropping("t"));
    }

    for command in [Command::ForceDrop(table), restore(&state, &names, true)] {
        let mut state = state.clone();
        assert_eq!(decide(&mut state, &command), Applied::Table(table));
        assert!(state.is_drop_forced(table));
        decide(&mut state, &Command::TablesDropped { owner: first, tables: vec![table] });
        assert_eq!(confirm_spares(&mut state) > 0, command != Command::ForceDrop(table));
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
        for force in [Command::ForceDrop(table), restore(&state, &names, true)] {
            let mut state = state.clone();
            decide(&mut state, &waiting);
            crash(&mut state, second);
            decide(&mut state, &Command::Fenced { server: second });
            assert!(!is_dropping(&state, table));
            decide(&mut state, &force);
            decide(&mut state, &Command::TablesDropped { owner: first, tables: vec![table] });
            // This ends the wait for a successor whose tablet is down.
            decide(&mut state, &Command::ForceDrop(table));
            assert!(state.table(table).is_none(), "{waiting:?}, {force:?}");
        }
    }
}

#[test]
fn a_restore_that_waits_for_one_table_takes_no_other_down() {
    let (mut state, servers, _) = cluster();
    let [second, third] = ["u", "v"].map(|name| served(&mut state, name));
    let mut names = Vec::from(
        ["t", "u", "v"].map(|name| (served(&mut state, &format!("new-{name}")), name.to_owned())),
    );
    let later = Command::ReplaceTables(names.split_off(2));
    decide(&mut state, &Command::ReplaceTables(names));
    for (owner, tablet) in grants(&state, second) {
        let map = state.map_version();
        decide(&mut state, &Command::TabletsPrepared { owner, tablets: vec![tablet], map });
    }
    assert_eq!(state.apply(&later), Err(Refused::NoMaster));
    assert!(!is_dropping(&state, second) && !state.tables().is_dropping("v"));
    servers.into_iter().for_each(|owner| close(&mut state, owner));
    assert!(is_dropping(&state, second) && !is_dropping(&state, third));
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

#[test]
fn safety_a_restored_table_that_has_changed_its_owners_gets_spare_versions() {
    for has_changed in [false, true] {
        let (mut state, servers, old) = cluster();
        let earlier = state.clone();
        let new = served(&mut state, "new");
        let command =
            restore(if has_changed { &earlier } else { &state }, &[(new, "t".into())], false);
        decide(&mut state, &command);
        close_all(&mut state);
        for owner in servers {
            assert_eq!(
                state.tables().tablets_without_spares().count(),
                0,
                "the old table is served"
            );
            decide(&mut state, &Command::TablesDropped { owner, tables: vec![old] });
        }
        let mut state = State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap();
        for (owner, tablet) in grants(&state, new).into_iter().filter(|_| has_changed) {
            assert_eq!(state.successor_of(old), None);
            assert_eq!(
                state.tables().tablets_without_spares().next().unwrap().1,
                Version(3 * VERSION_STEP)
            );
            let map = state.map_version();
            decide(&mut state, &Command::TabletsPrepared { owner, tablets: vec![tablet], map });
        }
        assert_eq!(state.successor_of(old), Some(new));
    }
}

#[test]
fn safety_a_restored_table_gets_versions_above_those_that_the_old_one_has_reached() {
    // The first write to another restored table has made a master of the old table jump.
    for (reached, spare) in
        [(VERSION_STEP - 1, None), (VERSION_STEP, Some(3)), (5 * VERSION_STEP + 9, Some(7))]
    {
        let (mut state, servers, old) = cluster();
        let new = served(&mut state, "new");
        let command = restore(&state, &[(new, "t".into())], false);
        decide(&mut state, &command);
        close_all(&mut state);
        for (owner, safe) in servers.into_iter().zip([reached, 1].map(Version)) {
            decide(&mut state, &Command::TablesDroppedAt { owner, tables: vec![old], safe });
        }
        let due = state.tables().tablets_without_spares().next().map(|(_, first)| first);
        assert_eq!(due, spare.map(|steps| Version(steps * VERSION_STEP)));
        assert_eq!(state.successor_of(old), spare.is_none().then_some(new));
    }
}

#[test]
fn safety_a_restored_table_gets_spare_versions_if_a_master_of_the_old_one_crashes() {
    let (mut state, [first, second], _) = cluster();
    let new = served(&mut state, "new");
    // The new table has no tablet on the master that crashes.
    let third = up(&mut state, 3);
    let wide = served(&mut state, "wide");
    let command = restore(&state, &[(new, "wide".into())], false);
    decide(&mut state, &command);
    close_all(&mut state);
    for owner in [first, second] {
        let safe = Version(1);
        decide(&mut state, &Command::TablesDroppedAt { owner, tables: vec![wide], safe });
    }
    crash(&mut state, third);
    decide(&mut state, &Command::Fenced { server: third });
    assert_eq!(state.successor_of(wide), None);
    assert_eq!(confirm_spares(&mut state), grants(&state, new).len());
    assert_eq!(state.successor_of(wide), Some(new));
}

#[test]
fn a_right_that_is_revoked_during_a_replacement_stays_revoked() {
    let (mut state, _, old) = cluster();
    let new = served(&mut state, "new");
    let scope = |table| Scope { user: Some("ann".into()), table: Some(table) };
    let change = |table, rights, granted| Command::ChangeAccess {
        change: AccessChange { scope: scope(table), rights, granted },
        by: Principal::default(),
    };
    let on_new = |state: &State| {
        state.access().iter().find(|(it, _)| **it == scope(new)).map(|(_, rights)| rights)
    };
    for table in [old, new] {
        decide(&mut state, &change(table, Rights::READ.with(Rights::WRITE), true));
    }
    decide(&mut state, &change(old, Rights::WRITE, false));
    let command = restore(&state, &[(new, "t".into())], false);
    decide(&mut state, &command);
    assert_eq!(on_new(&state), Some(Rights::READ));
    decide(&mut state, &change(old, Rights::READ, false));
    assert_eq!(on_new(&state), None);
}

planted::caught! {
    mutants::NO_SPARE_VERSIONS => safety_a_restored_table_that_has_changed_its_owners_gets_spare_versions,
    mutants::OLD_VERSIONS_UNKNOWN => safety_a_restored_table_gets_versions_above_those_that_the_old_one_has_reached,
    mutants::DROP_WITHOUT_CLOSING => safety_a_table_with_a_tablet_that_is_down_goes_only_by_force,
    mutants::CLOSED_FOR_EVER => safety_a_tablet_is_closed_again_by_its_next_owner,
}
