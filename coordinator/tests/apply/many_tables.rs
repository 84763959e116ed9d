//! The limits of tables and tablets, and the pages of the tablet map.

use ramkeep_coordinator::limits::RESERVED_TABLETS;
use ramkeep_coordinator::{Command, Principal, State};
use ramkeep_wire::coordinator::{MappedTable, Refused};
use ramkeep_wire::limits::{MAX_PAYLOAD, MAX_TABLE_NAME, MAX_TABLES};
use ramkeep_wire::{MapVersion, TableId, postcards};

use super::{bootstrapped, close_all, create, decide, made, up};

/// A client's copy of the map.
#[derive(Default)]
pub(crate) struct MapCopy {
    known: MapVersion,
    tables: Vec<MappedTable>,
}

impl MapCopy {
    /// Applies one page. Returns whether more follow.
    fn step(&mut self, state: &State) -> bool {
        let page = state.tablet_map(self.known);
        assert!(postcards::encode(&page).len() < MAX_PAYLOAD);
        let more = page.more;
        self.known = page.version;
        page.apply_to(&mut self.tables);
        more
    }

    /// Applies all pages, and checks that the copy is right.
    pub(crate) fn catch_up(&mut self, state: &State) {
        while self.step(state) {}
        assert_eq!(self.known, state.map_version());
        assert!(state.tables().iter().map(|record| &record.table).eq(&self.tables));
    }
}

fn name(number: usize) -> String {
    format!("{number:0>MAX_TABLE_NAME$}")
}

#[test]
fn all_tables_fit_with_the_longest_names_on_many_servers() {
    let mut state = bootstrapped();
    (1..=12).for_each(|nonce| _ = up(&mut state, nonce));
    (0..MAX_TABLES).for_each(|number| _ = made(&mut state, &name(number)));
    let refused = Refused::Limit("16384 tables".into());
    assert_eq!(state.apply(&create("one more")), Err(refused));
    assert_eq!(state.tables().spare_tablets(), RESERVED_TABLETS);
    let mut counts = state.tables().counts();
    assert!(counts.all(|some| matches!(some.count, 3_276 | 3_277)));
    MapCopy::default().catch_up(&state);
    state.check_invariants();
}

#[test]
fn a_copy_is_right_although_tables_come_and_go_between_its_pages() {
    let mut state = bootstrapped();
    let owner = up(&mut state, 1);
    (1..=3_000).for_each(|number| _ = made(&mut state, &name(number)));
    let mut copy = MapCopy::default();
    for number in [1, 3_000, 1_000] {
        assert!(copy.step(&state));
        let name = name(number as usize);
        let by = Principal::default();
        let again = create(&name);
        let tables = vec![TableId(number)];
        decide(&mut state, &Command::DropTable { name, by });
        close_all(&mut state);
        decide(&mut state, &Command::TablesDropped { owner, tables });
        decide(&mut state, &again);
    }
    copy.catch_up(&state);
    made(&mut state, "news");
    let page = state.tablet_map(copy.known);
    assert_eq!((page.tables.len(), page.existing), (1, None));
}
