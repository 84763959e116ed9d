//! Scenarios in which the cluster balances by itself.

use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::moves::MovesReport;

use super::stage::ensure;
use super::{Played, ScenarioStage};
use crate::history::Invocation;
use crate::inspect;
use crate::trace::Lines;

impl ScenarioStage {
    pub(super) fn moves(&mut self) -> Result<MovesReport, String> {
        match self.ask(Request::Moves)? {
            Answer::Moves(report) => Ok(report),
            other => Err(format!("expected the moves, got {other:?}")),
        }
    }

    /// Runs until the masters are even, and checks that nothing moves afterwards.
    pub(super) fn settle(&mut self) -> Played {
        for _ in 0..60 {
            self.pass(300);
            let before = self.moves()?;
            if before.is_even {
                self.pass(1_000);
                return ensure(self.moves()?.moves == before.moves, "even masters stay so");
            }
        }
        Err(format!("the masters are not even: {:?}", self.moves()?))
    }

    /// Reads these keys in turn, 12,000 times a second.
    fn heat(&mut self, keys: &[String], milliseconds: usize) {
        let mut keys = keys.iter().cycle();
        for _ in 0..milliseconds / 2 {
            keys.by_ref().take(24).for_each(|key| self.begin(0, key, Invocation::Read));
            self.pass(2);
        }
    }
}

pub(super) fn balance_follows_joins_and_drains_and_keeps_the_map_small(lines: Lines) -> Played {
    let mut stage = ScenarioStage::balancing(3, lines)?;
    let mut masters = vec![stage.master, stage.add_master()?];
    // The first master has all tablets, and sheds instead of refusing.
    stage.overwrite(270, 270)?;
    for round in 0..4 {
        masters.extend([stage.add_master()?, stage.add_master()?]);
        stage.settle()?;
        let each = Vec::from_iter(masters.iter().map(|machine| stage.objects(*machine)));
        // The tolerance is ten objects, and half as much more after a move that took too many.
        ensure(each.iter().all(|count| count.abs_diff(67) <= 15), &format!("they have {each:?}"))?;
        for leaves in [masters.remove(round % 2), masters.remove(1)] {
            let server = stage.server_of(leaves);
            let drains = true;
            stage.ask(Request::SetDraining { server, drains })?;
            stage.settle()?;
            stage.kill(leaves);
        }
        let tablets = stage.takeovers()?.len();
        ensure(tablets <= 24, &format!("round {round} leaves {tablets} tablets"))?;
    }
    ensure(stage.status()?.recovered.is_empty(), "nothing is recovered")?;
    (0..270).try_for_each(|key| stage.reads(&format!("k{key}"), &"x".repeat(800)))?;
    stage.close()
}

pub(super) fn balance_comes_to_rest_with_large_objects(lines: Lines) -> Played {
    // Two objects fill a segment, as those of 1 MB do. Each prefix gives them other hashes, and
    // with the last one a fixed tolerance moves a range to and fro.
    let value = "x".repeat(3_800);
    for prefix in [9, 15, 17, 20] {
        let keys = Vec::from_iter((0..60).map(|key| format!("{prefix}-{key}")));
        let mut stage = ScenarioStage::balancing(3, lines)?;
        let mut masters = vec![stage.master, stage.add_master()?, stage.add_master()?];
        keys.iter().try_for_each(|key| stage.write(key, &value))?;
        masters.extend([stage.add_master()?, stage.add_master()?]);
        stage.settle()?;
        let each = Vec::from_iter(masters.iter().map(|machine| stage.objects(*machine)));
        ensure(each.iter().all(|count| count.abs_diff(12) <= 5), &format!("they have {each:?}"))?;
        keys.iter().try_for_each(|key| stage.reads(key, &value))?;
        stage.close()?;
    }
    Ok(())
}

pub(super) fn balance_moves_hot_keys_and_says_when_it_cannot(lines: Lines) -> Played {
    let mut stage = ScenarioStage::balancing(3, lines)?;
    stage.add_master()?;
    stage.overwrite(200, 200)?;
    stage.settle()?;
    // Neighbours by hash, in the first master's tablet.
    let hasher = inspect::hasher(&*stage.state()?);
    let table = stage.table();
    let mut keys = Vec::from_iter((0..200).map(|key| format!("k{key}")));
    keys.sort_by_key(|key| hasher.hash(table, key.as_bytes()));
    stage.heat(&keys[..1], 3_800);
    let why = stage.moves()?.obstacle.unwrap_or_default();
    ensure(why.contains("by one key"), &format!("it waits for {why:?}"))?;
    let before = stage.moves()?.moves;
    stage.heat(&keys[..5], 4_500);
    let after = stage.moves()?;
    ensure(after.moves.last() != before.last() && after.is_even, "a range has moved")?;
    let has_a_part = after.rates.len() == 2 && after.rates.iter().all(|(_, rate)| *rate > 2_000);
    ensure(has_a_part, &format!("the rates are {:?}", after.rates))
}

pub(super) fn balance_gives_a_new_backup_its_share_with_k_copies_throughout(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::balancing(3, lines)?;
    stage.overwrite(200, 200)?;
    let new = stage.world.add_twin(stage.backups[0]).ok_or("it is a server")?;
    stage.backups.push(new);
    let used = |stage: &ScenarioStage, machine| {
        stage.world.backup(machine).map_or(0, |backup| backup.stats().used)
    };
    let all: u32 = stage.backups.iter().map(|machine| used(&stage, *machine)).sum();
    for _ in 0..150 {
        stage.survives_and(&[], 1)?;
        stage.pass(10);
    }
    let each = Vec::from_iter(stage.backups.iter().map(|machine| used(&stage, *machine)));
    let has_share = each[3].abs_diff(all / 4) <= 1 && each.iter().sum::<u32>() == all;
    ensure(has_share, &format!("the backups have {each:?} of {all}"))?;
    stage.close()
}
