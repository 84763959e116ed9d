//! Tables change their names together or not at all.

use ramkeep_wire::MapVersion;

use super::*;

fn rename(names: &[(TableId, &str)]) -> Command {
    Command::RenameTables(names.iter().map(|(id, to)| (*id, (*to).into())).collect())
}

#[test]
fn two_tables_swap_names_once_and_a_cached_map_follows() {
    let mut state = bootstrapped();
    up(&mut state, 1);
    let a = made(&mut state, "a");
    let b = made(&mut state, "b");
    let mut copy = Vec::new();
    let known = state.map_version();
    state.tablet_map(MapVersion(0)).apply_to(&mut copy);
    let swap = rename(&[(a, "b"), (b, "a")]);
    decide(&mut state, &swap);
    let once = state.clone();
    decide(&mut state, &swap);
    assert_eq!(state, once);
    state.tablet_map(known).apply_to(&mut copy);
    assert_eq!([&copy[0].name, &copy[1].name], ["b", "a"]);
    assert_eq!((made(&mut state, "a"), made(&mut state, "b")), (b, a));
    decide(&mut state, &rename(&[(a, "c")]));
    assert!(made(&mut state, "b") > b, "the name is free");
}

#[test]
fn one_rename_that_is_refused_stops_all() {
    let mut state = bootstrapped();
    up(&mut state, 1);
    let [a, b, c] = ["a", "b", "c"].map(|name| made(&mut state, name));
    let name = "c".into();
    let by = Principal::default();
    decide(&mut state, &Command::DropTable { name, by });
    let before = state.clone();
    for second in [(b, "c"), (b, "x"), (a, "y"), (c, "y"), (TableId(9), "y"), (b, "")] {
        assert!(state.apply(&rename(&[(a, "x"), second])).is_err());
        assert_eq!(state, before);
    }
    assert_invalid(&mut state, &rename(&[(a, "b")]));
}
