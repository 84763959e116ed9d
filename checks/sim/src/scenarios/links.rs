//! Scenarios on narrow and long links. They count bytes and virtual time.

use std::time::Duration;

use ramkeep_wire::coordinator::{Answer, Request, Roles};
use ramkeep_wire::limits::MIN_SEGMENT_SIZE;

use super::group::none_is_dead;
use super::stage::{REPLICAS, ensure};
use super::{Played, ScenarioStage};
use crate::network::LinkShape;
use crate::trace::Lines;
use crate::world::World;

const NARROW: LinkShape =
    LinkShape { megabits: 100, round_trip: Duration::from_millis(2), burst: 64 << 10 };
const LONG: LinkShape = LinkShape { round_trip: Duration::from_millis(20), ..NARROW };
/// A segment of a real cluster. With small ones, a master mostly waits for its next head.
const REAL_SEGMENT: u32 = MIN_SEGMENT_SIZE as u32;

/// The clients begin to write this many objects of this size. Returns the bytes of all values.
fn begin_load(stage: &mut ScenarioStage, objects: usize, bytes: usize) -> usize {
    let value = "x".repeat(bytes);
    let clients = stage.clients.len();
    for number in 0..objects {
        stage.begin_write(number % clients, &format!("k{number}"), &value);
    }
    objects * bytes
}

fn until_loaded(stage: &mut ScenarioStage, objects: usize) -> Played {
    stage.until("the load ends", ScenarioStage::idle)?;
    let stored: u64 = stage.backups.iter().map(|machine| stage.objects(*machine)).sum();
    let failed = stage.failed();
    let is_whole = stored == objects as u64 && failed == 0;
    ensure(is_whole, &format!("{stored} of {objects} objects are stored; {failed} writes failed"))
}

/// The bytes that all processes have sent.
fn bytes_sent(stage: &ScenarioStage) -> u64 {
    stage.world.network.sent.values().map(|(_, bytes)| bytes).sum()
}

fn replaces_a_backup(stage: &ScenarioStage) -> bool {
    let mut servers = stage.backups.iter().filter_map(|machine| stage.world.server(*machine));
    servers.any(|node| node.core.has_open_master_request())
}

/// The target's link is the limit, because it carries each byte to every backup.
pub(super) fn link_a_drain_at_20_ms_uses_half_of_the_link(lines: Lines) -> Played {
    const OBJECTS: usize = 4_000;
    let world = World::on_links(1, LONG, REAL_SEGMENT, lines);
    let roles = [true, false, false].map(|master| Roles { master, backup: !master });
    let mut stage = ScenarioStage::on_links(world, &roles, 24, 1)?;
    let target = stage.world.add_twin(stage.master).ok_or("the master is no server")?;
    stage.world.with_server(target, |node, _| node.clean_little());
    let bytes = begin_load(&mut stage, OBJECTS, 4_000);
    until_loaded(&mut stage, OBJECTS)?;
    let server = stage.master_id();
    let answer = stage.ask(Request::SetDraining { server, drains: true })?;
    ensure(answer == Answer::Noted, &format!("the drain is answered {answer:?}"))?;
    let began = stage.now();
    stage.until_served_by(target)?;
    let took = stage.now().since(began);
    let least = LONG.time_for(bytes * usize::from(REPLICAS));
    let uses_half = (least..=2 * least).contains(&took);
    ensure(uses_half, &format!("the drain takes {took:?}, and the link allows {least:?}"))?;
    none_is_dead(&stage)?;
    stage.close()
}

/// Four clients send all their writes at once, so the links of the servers are full.
pub(super) fn link_a_load_on_100_mbit_replaces_no_backup(lines: Lines) -> Played {
    const OBJECTS: usize = 256;
    let world = World::on_links(1, NARROW, REAL_SEGMENT, lines);
    let mut stage = ScenarioStage::on_links(world, &[Roles::BOTH; 4], 12, 4)?;
    let before = bytes_sent(&stage);
    let bytes = begin_load(&mut stage, OBJECTS, 60_000);
    stage.until("the load ends", |stage| stage.idle() || replaces_a_backup(stage))?;
    ensure(!replaces_a_backup(&stage), "a master replaces a backup")?;
    until_loaded(&mut stage, OBJECTS)?;
    stage.pass(1_000);
    let each = (bytes_sent(&stage) - before) as f64 / bytes as f64;
    ensure(each < 3.5, &format!("{each:.2} bytes are sent for each byte"))?;
    none_is_dead(&stage)?;
    stage.close()
}

/// The order to replay names every tablet, and takes longer to arrive than the leader waits between two
/// polls. The link is narrower than any real one, so that a few hundred tables show this.
pub(super) fn link_a_master_of_many_tables_is_recovered_on_a_narrow_link(lines: Lines) -> Played {
    const TABLES: usize = 600;
    const OBJECTS: usize = 50;
    let world = World::on_links(1, LinkShape::FAST, 128 << 10, lines);
    let roles = [true, false, false].map(|master| Roles { master, backup: !master });
    let mut stage = ScenarioStage::on_links(world, &roles, 24, 1)?;
    for number in 0..TABLES {
        stage.ask(Request::CreateTable { name: format!("t{number}"), once: None })?;
    }
    begin_load(&mut stage, OBJECTS, 4_000);
    until_loaded(&mut stage, OBJECTS)?;
    let target = stage.world.add_twin(stage.master).ok_or("the master is no server")?;
    stage.world.with_server(target, |node, _| node.clean_little());
    stage.pass(3_000);
    stage.world.links().shape = LinkShape { megabits: 2, burst: 1_500, ..NARROW };
    let began = stage.now();
    stage.kill_master();
    stage.until_served_by(target)?;
    let took = stage.now().since(began);
    ensure(took < Duration::from_secs(6), &format!("the recovery takes {took:?}"))?;
    stage.world.links().shape = LinkShape::FAST;
    stage.close()
}

/// Each master has closed segments that it could scrub.
pub(super) fn link_an_idle_cluster_is_nearly_silent(lines: Lines) -> Played {
    const OBJECTS: usize = 256;
    const SECONDS: u64 = 5;
    let world = World::on_links(1, NARROW, 128 << 10, lines);
    let mut stage = ScenarioStage::on_links(world, &[Roles::BOTH; 4], 24, 1)?;
    begin_load(&mut stage, OBJECTS, 8_000);
    until_loaded(&mut stage, OBJECTS)?;
    stage.pass(1_000);
    let before = bytes_sent(&stage);
    stage.pass(SECONDS * 1_000);
    let rate = (bytes_sent(&stage) - before) / SECONDS;
    ensure(rate < 200 << 10, &format!("the idle cluster sends {rate} bytes a second"))?;
    none_is_dead(&stage)?;
    stage.close()
}
