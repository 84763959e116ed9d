//! The pace of the leader's checks of the layout, and the reports between them.

use ramkeep_wire::order::{OrderCommand, OrderReply};
use ramkeep_wire::{Micros, ServerId};

use super::world::*;

fn is_weigh(command: &OrderCommand) -> bool {
    matches!(command, OrderCommand::WeighMemory(_))
}

/// A cluster whose only master has a table, and has not told its size.
fn world_with_a_table() -> (World, ServerId) {
    let mut world = World::alone();
    let server = world.up(1);
    // Only a server that reports on its master is asked for sizes.
    world.servers.insert(server, Fake::default());
    world.ask(create("t", None));
    world.obey(ALONE, is_take);
    world.run(1_000);
    (world, server)
}

/// When the checks begin within ten seconds, if each takes `check_ms` and a request arrives every millisecond.
fn begins_of_checks(check_ms: u64) -> Vec<u64> {
    let (mut world, server) = world_with_a_table();
    world.orders_of(ALONE, is_weigh);

    let end = Micros(world.now.0 + 10_000_000);
    let mut begins = Vec::new();
    while world.now < end {
        world.beat(server);
        // The server never answers, so each check asks it for its sizes.
        if !world.orders_of(ALONE, is_weigh).is_empty() {
            begins.push(world.now.0 / 1_000);
            world.now.0 += check_ms * 1_000;
        }
        world.run(1);
    }
    begins
}

#[test]
fn a_slow_check_is_followed_by_a_pause_as_long_of_at_most_a_second() {
    for (check_ms, interval_ms) in [(0, 200), (90, 200), (190, 380), (300, 600), (1_200, 2_200)] {
        let begins = begins_of_checks(check_ms);
        assert!(begins.len() > 3, "{begins:?}");
        for pair in begins.windows(2) {
            assert!((pair[1] - pair[0]).abs_diff(interval_ms) < 5, "{check_ms} ms: {begins:?}");
        }
    }
}

#[test]
fn a_report_shows_the_last_plan_and_makes_none_of_its_own() {
    let (mut world, server) = world_with_a_table();
    let (_, order) = world.orders_of(ALONE, is_weigh).pop().unwrap();
    world.reply(
        ALONE,
        server,
        &order.command,
        OrderReply::WeighedMemory { tables: vec![0], taken: 0 },
    );
    assert!(!world.core(ALONE).moves_report().is_even, "the last plan lacked this answer");
    world.run(200);
    assert!(world.core(ALONE).moves_report().is_even);
}
