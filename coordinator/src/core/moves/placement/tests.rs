//! The rules of placement, on a replicated state whose moves succeed at once.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{Enlist, MasterStats, Tablet};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::moves::Balancing;
use ramkeep_wire::placement::{MasterLoad, TableSamples};
use ramkeep_wire::{CertificateKey, ClusterId, LogPosition, Secrets};

use super::saturation::SATURATED_REPORTS;
use super::*;
use crate::command::Applied;
use crate::core::default_settings;
use crate::core::moves::by_bytes::tests::master;
use crate::state::grant;

const MIB: u64 = 1 << 20;
const MEMORY: u64 = 1_024 * MIB;
const VERSION: ProtocolVersion = ProtocolVersion::V17;

#[derive(Default)]
struct PlacedCluster {
    state: State,
    decisions: u64,
    placer: TablePlacer,
    sizes: BTreeMap<TableId, u64>,
    backup_bytes: Option<u64>,
}

impl PlacedCluster {
    fn new(masters: u8) -> Self {
        let mut new = Self::default();
        new.apply(&Command::BootstrapAt {
            version: VERSION,
            cluster: ClusterId([1; 16]),
            secrets: Secrets::default(),
            settings: default_settings(),
        });
        new.apply(&Command::BalanceByDefault);
        (0..masters).for_each(|number| new.add_master(number));
        new
    }

    fn apply(&mut self, command: &Command) -> Applied {
        self.decisions += 1;
        self.state.apply(command).unwrap()
    }

    fn add_master(&mut self, number: u8) {
        let request = Enlist {
            frames: 10,
            memory: MEMORY,
            ..Enlist::server([number; 16], format!("127.0.0.{number}:1"))
        };
        let enlist = Command::EnlistAt { version: VERSION, request, key: CertificateKey([1; 32]) };
        let Applied::Server(server) = self.apply(&enlist) else { panic!("no server") };
        self.apply(&Command::ServerReady { server });
    }

    fn create(&mut self, name: &str, bytes: u64) -> TableId {
        let create = Command::CreateOnOneMaster { name: name.into(), by: Principal::default() };
        let Applied::Table(table) = self.apply(&create) else { panic!("no table") };
        for tablet in self.tablets(table).to_vec() {
            let taken = vec![(grant(&tablet), LogPosition::ZERO)];
            self.apply(&Command::TabletsTaken { owner: tablet.owner, taken });
        }
        self.sizes.insert(table, bytes);
        table
    }

    fn request(&mut self, name: &str, is_together: bool) {
        self.apply(&on_request(&self.state, name.into(), is_together, Principal::default()));
    }

    fn tablets(&self, table: TableId) -> &[Tablet] {
        &self.state.table(table).unwrap().table.tablets
    }

    /// A table's placement, and the number of its masters.
    fn place_of(&self, table: TableId) -> (Option<Placement>, usize) {
        let owners = BTreeSet::from_iter(self.tablets(table).iter().map(|tablet| tablet.owner));
        (self.state.placements().of(table), owners.len())
    }

    fn bytes_on(&self, server: ServerId, table: TableId) -> u64 {
        let owned = self.tablets(table).iter().filter(|tablet| tablet.owner == server);
        let hashes: u128 = owned.map(|tablet| u128::from(tablet.last.0 - tablet.first.0) + 1).sum();
        ((hashes * u128::from(self.sizes[&table])) >> 64) as u64
    }

    fn live(&self, server: ServerId) -> u64 {
        self.sizes.keys().map(|table| self.bytes_on(server, *table)).sum()
    }

    fn are_all_within(&self, mib: &std::ops::RangeInclusive<u64>) -> bool {
        self.state.eligible_masters().iter().all(|server| mib.contains(&(self.live(*server) / MIB)))
    }

    fn report(&mut self, server: ServerId) -> MasterFill {
        let tables = self.placer.kept.on(server);
        let bytes = Vec::from_iter(tables.iter().map(|table| self.bytes_on(server, *table)));
        let fill = master(server.0, MEMORY, self.live(server));
        let rest = fill.stats.live - bytes.iter().sum::<u64>();
        self.placer.kept.weighed(server, &tables, bytes, rest);
        MasterFill { stats: MasterStats { live: rest, memory: MEMORY, ..fill.stats }, ..fill }
    }

    fn next_command(&mut self) -> Option<Command> {
        self.placer.follow(&self.state, Slot(self.decisions));
        let masters = self.state.eligible_masters();
        let fills = Vec::from_iter(masters.into_iter().map(|server| self.report(server)));
        let Self { placer, state, backup_bytes, .. } = self;
        placer
            .continue_spread(Micros(0), state, &fills)
            .or_else(|| placer.spread_by_size(state, &fills, *backup_bytes))
            .or_else(|| placer.wanted_move(state, &fills))
            .or_else(|| placer.spread_by_load(state))
    }

    /// Applies a command, and completes the move that it begins. Returns whether it begins one.
    fn carry_out(&mut self, command: &Command) -> bool {
        let Applied::Move(id) = self.apply(command) else { return false };
        self.apply(&Command::EndMove { id, outcome: Ok((LogPosition::ZERO, 0)) });
        self.apply(&Command::CloseMove(id));
        self.placer.reset_backoff();
        true
    }

    /// Follows the rules until they rest. Returns the number of moves.
    fn settle(&mut self) -> usize {
        let mut moves = 0;
        for _ in 0..1_000 {
            let Some(command) = self.next_command() else {
                self.state.check_invariants();
                assert_eq!(State::from_bytes(&self.state.to_bytes(), VERSION).unwrap(), self.state);
                return moves;
            };
            moves += usize::from(self.carry_out(&command));
        }
        panic!("the rules never rest");
    }
}

const ON_ONE: (Option<Placement>, usize) = (Some(Placement::OneMaster), 1);

fn spread(cause: SpreadCause, masters: usize) -> (Option<Placement>, usize) {
    (Some(Placement::Spread(cause)), masters)
}

#[test]
fn a_table_spreads_evenly_over_fifty_masters_at_a_quarter_of_one_and_stays_so() {
    let mut cluster = PlacedCluster::new(50);
    let table = cluster.create("t", 255 * MIB);
    assert_eq!((cluster.settle(), cluster.place_of(table)), (0, ON_ONE));
    cluster.sizes.insert(table, 275 * MIB);
    assert_eq!((cluster.settle(), cluster.place_of(table)), (49, spread(SpreadCause::Size, 50)));
    assert!(cluster.are_all_within(&(5..=5)));
    cluster.sizes.insert(table, 0);
    assert_eq!(cluster.settle(), 0);
}

#[test]
fn a_table_spreads_sooner_if_backups_are_small() {
    let mut cluster = PlacedCluster { backup_bytes: Some(400 * MIB), ..PlacedCluster::new(3) };
    let [small, large] = [49, 51].map(|mib| cluster.create(&format!("t{mib}"), mib * MIB));
    cluster.settle();
    assert_eq!(cluster.place_of(small), ON_ONE);
    assert_eq!(cluster.place_of(large), spread(SpreadCause::Size, 3));
}

#[test]
fn tables_that_grow_side_by_side_spread_before_one_alone_is_too_large() {
    let mut cluster = PlacedCluster::new(3);
    let tables =
        Vec::from_iter((0..6).map(|number| cluster.create(&format!("t{number}"), 130 * MIB)));
    assert_eq!(cluster.settle(), 6, "the tables of a master share their moves");
    assert!(tables.iter().all(|table| cluster.place_of(*table) == spread(SpreadCause::Size, 3)));
}

#[test]
fn an_empty_table_spreads_before_the_cluster_is_too_full_for_that_or_waits_for_room() {
    let mut cluster = PlacedCluster::new(3);
    let empty = cluster.create("empty", 0);
    cluster.request("large", false);
    let large = cluster.create("large", 0);
    let waiting = (Some(Placement::Spreading(SpreadCause::Memory)), 1);
    for (percent, expected) in [(60, ON_ONE), (90, waiting), (70, spread(SpreadCause::Memory, 3))] {
        cluster.sizes.insert(large, 3 * MEMORY * percent / 100);
        cluster.settle();
        assert_eq!(cluster.place_of(empty), expected);
        assert_eq!(cluster.placer.obstacle().is_some(), expected == waiting);
        assert!(!cluster.placer.is_spreading_from(ServerId(1)));
    }
}

#[test]
fn after_failed_moves_tables_take_turns_with_smaller_parts() {
    let mut cluster = PlacedCluster::new(2);
    let [first, _, second] = ["a", "b", "c"].map(|name| cluster.create(name, 0));
    cluster.request("a", false);
    cluster.request("c", false);
    cluster.next_command();
    assert!(
        cluster.placer.is_spreading_from(ServerId(1))
            && !cluster.placer.is_spreading_from(ServerId(2))
    );
    let parts = |failures| {
        let Some(Command::BeginMove { ranges, .. }) = cluster.placer.plan.next_move(failures)
        else {
            panic!("no move");
        };
        Vec::from_iter(
            ranges.iter().map(|range| (range.table, u64::MAX / (range.last.0 - range.first.0))),
        )
    };
    assert_eq!(parts(0), [(first, 2), (second, 2)]);
    assert_eq!([1, 2, 3].map(parts), [[(second, 2)], [(first, 4)], [(second, 8)]]);
}

#[test]
fn a_thousand_tables_use_all_masters_and_move_whole_to_a_new_one() {
    let mut cluster = PlacedCluster::new(3);
    let tables =
        Vec::from_iter((0..1_000).map(|number| cluster.create(&format!("t{number}"), 2 * MIB)));
    assert_eq!(cluster.settle(), 0);
    assert!(cluster.are_all_within(&(666..=668)));
    cluster.add_master(3);
    assert_eq!(cluster.settle(), 3);
    assert!(cluster.are_all_within(&(475..=525)));
    assert!(tables.iter().all(|table| cluster.place_of(*table) == ON_ONE));
}

#[test]
fn two_large_tables_do_not_share_a_master_while_another_is_empty() {
    let mut cluster = PlacedCluster::new(3);
    for (number, mib) in [100, 0, 0, 100].into_iter().enumerate() {
        cluster.create(&format!("t{number}"), mib * MIB);
    }
    assert_eq!(cluster.settle(), 1);
    assert!(cluster.are_all_within(&(0..=100)));
}

#[test]
fn a_table_that_a_drain_has_split_is_gathered() {
    let mut cluster = PlacedCluster::new(3);
    let table = cluster.create("t", 50 * MIB);
    let mut range = grant(&cluster.tablets(table)[0]);
    range.last.0 /= 3;
    cluster.carry_out(&Command::BeginMove {
        ranges: vec![range],
        from: ServerId(1),
        to: ServerId(2),
    });
    assert_eq!((cluster.settle(), cluster.place_of(table)), (1, ON_ONE));
    assert_eq!(cluster.live(ServerId(2)), 0);
}

#[test]
fn a_request_spreads_a_table_that_exists_or_comes_later_and_its_replacement() {
    let requested = spread(SpreadCause::Requested, 3);
    let mut cluster = PlacedCluster::new(3);
    cluster.request("later", false);
    let later = cluster.create("later", 0);
    assert_eq!(cluster.place_of(later), requested);
    let table = cluster.create("t", 0);
    for is_together in [false, true, false] {
        cluster.request("t", is_together);
        cluster.settle();
        assert_eq!(cluster.place_of(table), if is_together { ON_ONE } else { requested });
    }
    let restored = cluster.create("restored", 0);
    cluster.apply(&Command::ReplaceTables(vec![(restored, "t".into())]));
    cluster.settle();
    assert_eq!(cluster.place_of(restored), requested);
}

#[test]
fn a_table_begins_spread_while_balancing_is_off() {
    let mut cluster = PlacedCluster::new(3);
    cluster.apply(&Command::SetBalancing(Balancing::Off));
    let table = cluster.create("t", MIB);
    cluster.apply(&Command::SetBalancing(Balancing::On));
    assert_eq!((cluster.settle(), cluster.place_of(table)), (0, (None, 3)));
}

#[test]
fn a_cache_spreads_while_it_is_empty_unless_its_quota_fits_one_master() {
    let evicts = spread(SpreadCause::Eviction, 3);
    for (bytes, expected) in [(None, evicts), (Some(MEMORY), evicts), (Some(MIB), ON_ONE)] {
        let mut cluster = PlacedCluster::new(3);
        let table = cluster.create("t", 0);
        cluster.apply(&Command::SetQuota { table, bytes });
        cluster.apply(&Command::SetEviction { table, policy: EvictionPolicy::All });
        cluster.settle();
        assert_eq!(cluster.place_of(table), expected);
    }
}

#[test]
fn a_table_spreads_by_load_only_if_that_can_help() {
    let after = |reports: u32, busy: [u8; 3], of_hottest_key| {
        let mut cluster = PlacedCluster::new(3);
        let table = cluster.create("t", MIB);
        for operations in 1..=u64::from(reports) {
            for (id, busy_percent) in (1..).zip(busy) {
                let tables = vec![TableSamples { table, samples: 1_000, of_hottest_key }];
                let load = MasterLoad { operations, busy_percent, tables };
                cluster.placer.saturation.record(ServerId(id), load);
            }
        }
        cluster.settle();
        cluster.place_of(table)
    };
    assert_eq!(after(SATURATED_REPORTS, [97, 20, 20], 80), spread(SpreadCause::Load, 3));
    assert_eq!(after(SATURATED_REPORTS - 1, [97, 20, 20], 80), ON_ONE, "a peak");
    assert_eq!(after(SATURATED_REPORTS, [80, 20, 20], 80), ON_ONE, "the master has time");
    assert_eq!(after(SATURATED_REPORTS, [97, 70, 70], 80), ON_ONE, "the others have none");
    assert_eq!(after(SATURATED_REPORTS, [97, 20, 20], 900), ON_ONE, "one key has the load");
}
