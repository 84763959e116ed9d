//! If the masters lack the memory for all tablets of a log, what fits is recovered, small tables first.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{Request, ShortageKind, Tablet, TabletState};
use ramkeep_wire::order::{OrderCommand, OrderReply};
use ramkeep_wire::{ServerId, TableId};

use super::recovery::{cast, is_lost};
use super::room::attempts;
use super::world::*;

const MIB: u64 = 1 << 20;
/// The memory that a cut leaves of a master's GiB.
const RESERVE: u64 = 64 * MIB;
/// The least room for which a tablet is split.
const MIN_PIECE: u64 = 16 * MIB;

/// A cluster whose master `victim` has more data than the three `others` have room for.
struct Overfilled {
    world: World,
    victim: ServerId,
    others: [ServerId; 3],
    tables: Vec<TableId>,
}

impl Overfilled {
    /// `sizes` has the bytes of each table on each master. Each other master has so much `free` memory.
    fn new(sizes: &[u64], free: u64) -> Self {
        let (mut world, [victim, others @ ..], first) = cast();
        let more = (1..sizes.len()).map(|number| world.make_table(&number.to_string()));
        let tables = Vec::from_iter([first].into_iter().chain(more));
        let by_table = BTreeMap::from_iter(tables.iter().copied().zip(sizes.iter().copied()));
        world.behave(&Behaviour::Fills(by_table));
        for server in others {
            world.server(server).free = free;
        }
        world.server(victim).live = sizes.iter().sum();
        world.run(1_200);
        Self { world, victim, others, tables }
    }

    /// A master reports these sizes of the tables.
    fn report(&mut self, by: ServerId, sizes: &[u64]) {
        let reply = OrderReply::WeighedMemory { tables: sizes.to_vec(), taken: sizes.iter().sum() };
        self.world.reply(ALONE, by, &OrderCommand::WeighMemory(self.tables.clone()), reply);
    }

    /// The same as [`Self::new`], after the victim has reported the sizes and crashed.
    fn crashed(sizes: &[u64], free: u64) -> Self {
        let mut cluster = Self::new(sizes, free);
        cluster.report(cluster.victim, sizes);
        cluster.crash();
        cluster
    }

    fn crash(&mut self) {
        let first = self.tables[0];
        self.world.kill(self.victim);
        self.world.until("declared crashed", |world| is_lost(world, first));
    }

    /// The numbers of the tables that are not served completely.
    fn down(&self) -> Vec<usize> {
        (0..self.tables.len()).filter(|at| is_lost(&self.world, self.tables[*at])).collect()
    }

    fn refusals(&self) -> usize {
        self.world.servers.values().map(|fake| fake.failed.len()).sum()
    }

    fn free(&self) -> [u64; 3] {
        self.others.map(|server| self.world.servers[&server].free)
    }

    /// Checks that the recovery says what it lacks, and tries nothing more, also after its refusals have expired.
    fn assert_rests(&mut self) {
        let before = attempts(&self.world);
        self.world.run(36_000);
        assert_eq!(attempts(&self.world), before);
        let report = self.world.reports().remove(0);
        assert!(report.stuck && report.phase.contains("start another server"), "{report:?}");
        let mut shortages = self.world.status().shortages;
        shortages.retain(|shortage| shortage.is_now && shortage.kind == ShortageKind::Memory);
        assert!(shortages.len() == 1 && shortages[0].server == self.victim, "{shortages:?}");
    }
}

#[test]
#[ignore = "long"]
fn small_tables_come_back_first_and_a_cut_leaves_memory_for_new_keys() {
    let mut cluster = Overfilled::crashed(&[900 * MIB, 3_000, 200 * MIB, 0], 164 * MIB);
    cluster.world.run(1_000);
    assert_eq!(cluster.down(), [0], "a table that fits no single master is split");
    let before_cut = cluster.free();
    assert!(before_cut.iter().sum::<u64>() > 291 * MIB, "{before_cut:?}");
    assert!(cluster.world.servers.values().all(|fake| fake.takeovers.is_empty()));
    cluster.world.run(10_000);
    for (free, before) in cluster.free().into_iter().zip(before_cut) {
        assert!((RESERVE.min(before)..RESERVE + MIN_PIECE).contains(&free), "{free} of {before}");
    }
    assert_eq!(cluster.refusals(), 0);
    cluster.assert_rests();
    cluster.world.serve(9, None);
    cluster.world.until_recovered(&[cluster.victim]);
}

#[test]
fn a_lone_first_round_is_no_takeover() {
    let mut cluster = Overfilled::crashed(&[900 * MIB, 3_000], MIB);
    cluster.world.run(1_000);
    assert_eq!((cluster.down(), attempts(&cluster.world)), (vec![0], 1));
    assert!(cluster.world.servers.values().all(|fake| fake.takeovers.is_empty()));
}

#[test]
fn a_recovery_goes_on_as_room_appears() {
    let mut cluster = Overfilled::crashed(&[500 * MIB], RESERVE);
    let is_served = |tablet: &&Tablet| tablet.state == TabletState::Normal;
    for served in 3..6 {
        cluster.world.run(9_000);
        let tablets = cluster.world.tablets(cluster.tables[0]);
        assert_eq!(tablets.iter().filter(is_served).count(), served);
        cluster.world.server(cluster.others[served % 3]).free += 120 * MIB;
    }
    cluster.world.until_recovered(&[cluster.victim]);
}

#[test]
fn a_drop_of_the_table_that_waits_ends_the_recovery() {
    let mut cluster = Overfilled::crashed(&[900 * MIB, 3_000], 100 * MIB);
    cluster.world.run(5_000);
    assert_eq!(cluster.down(), [0]);
    cluster.world.ask(Request::ForceDrop(cluster.tables[0]));
    cluster.world.until_recovered(&[cluster.victim]);
}

#[test]
fn a_new_leader_takes_the_sizes_from_the_other_parts_of_the_tables() {
    let sizes = [900 * MIB, 3_000, 800 * MIB, 10 * MIB];
    let mut cluster = Overfilled::new(&sizes, 20 * MIB);
    cluster.crash();
    cluster.world.restart();
    cluster.world.run(300);
    cluster.report(cluster.others[0], &sizes);
    cluster.world.run(5_000);
    assert_eq!(cluster.down(), [0, 2]);
    assert_eq!(cluster.refusals(), 3, "each master measures its share once");
}

#[test]
#[ignore = "long"]
fn large_tables_are_found_among_small_ones_without_sizes_or_with_wrong_ones() {
    for is_leader_new in [false, true] {
        let mut sizes = [3_000; 32];
        sizes[5] = 900 * MIB;
        sizes[22] = 100 * MIB;
        let mut cluster = Overfilled::new(&sizes, 20 * MIB);
        cluster.report(cluster.victim, &[3_000; 32]);
        cluster.crash();
        if is_leader_new {
            cluster.world.restart();
        }
        cluster.world.run(15_000);
        assert_eq!(cluster.down(), [5, 22]);
        assert!(cluster.refusals() <= 3 + 2 * 5, "{}", cluster.refusals());
    }
}

#[test]
#[ignore = "long"]
fn the_search_for_tables_that_fit_is_bounded() {
    let mut cluster = Overfilled::new(&[10 * MIB; 100], MIB);
    cluster.crash();
    cluster.world.run(40_000);
    assert!(cluster.refusals() <= 64, "{}", cluster.refusals());
    cluster.assert_rests();
    cluster.world.serve(9, None);
    cluster.world.until_recovered(&[cluster.victim]);
}

#[test]
#[ignore = "long"]
fn a_new_leader_continues_from_any_step_of_a_cut() {
    for steps in [0, 1, 2, 5, 9, 12] {
        let mut cluster = Overfilled::crashed(&[900 * MIB, 3_000], 100 * MIB);
        let first = cluster.tables[0];
        cluster.world.until("cut", |world| world.tablets(first).len() > 4);
        cluster.world.run(steps * steps);
        cluster.world.restart();
        cluster.others.into_iter().for_each(|server| _ = cluster.world.beat(server));
        cluster.world.run(15_000);
        assert_eq!(cluster.down(), [0]);
        assert!(cluster.free().iter().all(|free| *free >= RESERVE), "{:?}", cluster.free());
        cluster.world.serve(9, None);
        cluster.world.until_recovered(&[cluster.victim]);
    }
}

#[test]
fn rounds_leave_frames_for_the_survivors() {
    let mut cluster = Overfilled::new(&[900 * MIB, 3_000, 90 * MIB], 100 * MIB);
    cluster.report(cluster.victim, &[900 * MIB, 3_000, 90 * MIB]);
    for server in cluster.others {
        cluster.world.server(server).frames = 6;
    }
    cluster.crash();
    cluster.world.run(10_000);
    assert_eq!(cluster.down(), [0, 2], "the memory alone would hold the third table");
}
