//! Scenarios with one lying backup.

use super::{Played, ScenarioStage};
use crate::node::Lie;
use crate::rng::Rng;
use crate::trace::Lines;

pub(super) fn lies(stage: &mut ScenarioStage, machine: usize, way: Lie) {
    stage.world.with_server(machine, |node, _| node.lie(Rng::new(1), Some(way)));
}

/// *A backup says to one master after the other that it was declared crashed.*
pub(super) fn safety_no_backup_ends_a_master(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(4, lines)?;
    let liar = stage.backups_of(stage.head())[0];
    lies(&mut stage, liar, Lie::Fences);
    for number in 0..8 {
        stage.write("k", &format!("v{number}"))?;
        stage.roll()?;
    }
    stage.reads("k", "v7")?;
    stage.close()
}

/// *A backup that lives never shows what it has of a dead master: its data never come back.*
pub(super) fn safety_a_backup_that_lists_nothing_is_left_out(lines: Lines) -> Played {
    for way in [Lie::Delays, Lie::Stalls, Lie::Trickles] {
        // The leader and the recovery master prefer different copies.
        for copy in 0..2 {
            recovers_despite(way, copy, lines)
                .map_err(|why| format!("{way:?}, copy {copy}: {why}"))?;
        }
    }
    Ok(())
}

fn recovers_despite(way: Lie, copy: usize, lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(4, lines)?;
    let recovery_master = stage.add_master()?;
    stage.write("k", "v")?;
    let liar = stage.backups_of(stage.head())[copy];
    lies(&mut stage, liar, way);
    stage.kill_master();
    stage.until_served_by(recovery_master)?;
    stage.reads("k", "v")?;
    stage.close()
}

/// *A backup changes what it holds, and nobody learns which one.*
pub(super) fn safety_a_backup_that_forges_is_named(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(4, lines)?;
    stage.write("k", "v")?;
    let first = stage.head();
    let liar = stage.backups_of(first)[0];
    let name = stage.server_of(liar);
    stage.roll()?;
    stage.roll()?;
    lies(&mut stage, liar, Lie::Forges);
    for _ in 0..100 {
        stage.pass(1_000);
        let status = stage.status()?;
        let mut named = status.damaged.iter();
        if named.any(|replica| replica.backup == name && replica.segment == first) {
            stage.reads("k", "v")?;
            return stage.close();
        }
    }
    Err(format!("status does not name {name:?}"))
}
