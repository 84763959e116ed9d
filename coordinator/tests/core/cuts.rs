//! Partial cuts, probation, and servers that keep failing.

use ramkeep_coordinator::mutants;
use ramkeep_wire::coordinator::ServerState::{Crashed, Joining, Up};
use ramkeep_wire::coordinator::{Answer, FailureReport, Heartbeat, Refused, Request, Symptom};
use ramkeep_wire::{Party, Role, ServerId};

use super::recovery::cast;
use super::world::*;

fn failures(world: &mut World) -> FailureReport {
    match world.answer(Request::Failures) {
        Answer::Failures(report) => report,
        other => panic!("{other:?}"),
    }
}

/// Lets time pass, while each of the `reporters` cannot reach the `peers`.
fn cut(world: &mut World, reporters: &[ServerId], peers: &[ServerId], ms: u64) {
    for _ in 0..ms / 100 {
        for by in reporters {
            world.ask(Request::SilentPeers { by: *by, peers: peers.to_vec(), needed: None });
        }
        world.run(100);
    }
}

/// The servers that masters are told to keep their replicas from.
fn avoided(world: &mut World, asker: ServerId) -> Vec<ServerId> {
    match world.answer(Request::Heartbeat(Heartbeat::of(asker))) {
        Answer::Heard { list: Some(list), .. } => list.draining,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_server_behind_a_firewall_is_taken_out_and_its_successor_waits_until_the_cut_ends() {
    let (mut world, [m, b, ..], _) = cast();
    world.server(m).is_deaf = true;
    world.ask(Request::Suspect { server: m, by: b, symptom: Symptom::Silent });
    world.run(2_300);
    let links = failures(&mut world).links;
    assert!(matches!(links[..], [link] if link.from.is_none() && link.to == m), "{links:?}");
    world.until("taken out", |world| world.state_of(m) == Crashed);
    world.vanish(m);
    let next = world.serve_deaf(5, m);
    world.run(1_000);
    assert!(world.all_served(), "the recovery waits for the successor");
    for _ in 0..2 {
        world.run(6_000);
        assert_eq!(world.state_of(next), Joining);
        assert_eq!(failures(&mut world).probation, [next]);
        assert_eq!(avoided(&mut world, b), [next]);
        world.restart();
    }
    world.server(next).is_deaf = false;
    world.run(3_500);
    assert_eq!(world.state_of(next), Up);
    assert!(avoided(&mut world, b).is_empty());
    assert!(failures(&mut world).links.is_empty());
}

#[test]
fn a_leader_that_alone_reaches_no_server_steps_down_and_the_last_one_stays() {
    let mut world = World::group();
    let servers = [1, 2, 3, 4].map(|nonce| world.up(nonce));
    world.alive.extend(servers);
    world.loses_checkups = true;
    let lose_orders = |world: &mut World, peers: &[u32], ms: u64| {
        for _ in 0..ms / 100 {
            for peer in peers {
                for server in servers {
                    world.input(*peer, |core, now| core.handle_probe_failed(now, server, false));
                }
            }
            world.run(100);
        }
    };
    let first = world.leader();
    lose_orders(&mut world, &[first], 5_000);
    assert_ne!(world.leader(), first);

    lose_orders(&mut world, &[1, 2, 3], 15_000);
    let last = world.leader();
    for _ in 0..10 {
        lose_orders(&mut world, &[1, 2, 3], 1_000);
        assert_eq!(world.leader(), last);
    }
    assert_eq!(failures(&mut world).links.len(), servers.len());
    assert_eq!(servers.map(|server| world.state_of(server)), [Up; 4]);
}

#[test]
fn a_liar_takes_out_only_itself_also_after_it_has_rejoined() {
    let (mut world, [m, b, c, d], _) = cast();
    cut(&mut world, &[m], &[b, c, d], 3_000);
    assert_eq!(world.state_of(m), Crashed);
    world.vanish(m);
    let next = world.serve(5, Some(m));
    cut(&mut world, &[next], &[b, c, d], 10_000);
    assert_eq!([next, b, c, d].map(|server| world.state_of(server)), [Joining, Up, Up, Up]);
}

#[test]
fn one_bad_link_is_named_for_as_long_as_it_is_reported() {
    let (mut world, [m, b, ..], _) = cast();
    cut(&mut world, &[m, b], &[m, b], 6_000);
    let report = failures(&mut world);
    let links = Vec::from_iter(report.links.iter().map(|link| (link.from, link.to)));
    assert_eq!(links, [(Some(m), b), (Some(b), m)]);
    world.run(1_000);
    assert_eq!(failures(&mut world), FailureReport::default());
}

#[test]
fn one_bad_link_that_keeps_keys_locked_takes_out_one_end_until_it_is_repaired() {
    let (mut world, [m, b, ..], _) = cast();
    for _ in 0..30 {
        for (by, peer) in [(m, b), (b, m)] {
            world.ask(Request::SilentPeers { by, peers: vec![peer], needed: Some(peer) });
        }
        world.run(100);
    }
    assert_eq!([m, b].map(|server| world.state_of(server)), [Crashed, Up]);
    world.vanish(m);
    let next = world.serve(5, Some(m));
    cut(&mut world, &[next, b], &[next, b], 10_000);
    assert_eq!([next, b].map(|server| world.state_of(server)), [Joining, Up]);
    world.run(4_500);
    assert_eq!(world.state_of(next), Up);
}

#[test]
fn gaps_in_heartbeats_excuse_a_silence_only_if_it_ends_with_them() {
    let (mut world, [m, b, c, d], _) = cast();
    world.unreported.insert(m);
    for _ in 0..10 {
        cut(&mut world, &[b, c, d], &[m], 600);
        world.beat(m);
        cut(&mut world, &[b, c, d], &[], 100);
    }
    assert_eq!(world.state_of(m), Up);
    for _ in 0..6 {
        cut(&mut world, &[b, c, d], &[m], 700);
        world.beat(m);
    }
    assert_eq!(world.state_of(m), Crashed);
}

#[test]
fn only_a_server_reports_links_and_only_its_own() {
    let (mut world, [m, b, c, d], _) = cast();
    let report = Request::SilentPeers { by: m, peers: vec![c, d], needed: None };
    assert!(!report.may_come_from(Role::Client));
    let token = world.ask_from(ALONE, Party::server(b), report);
    let answer = world.given(token);
    assert!(matches!(answer, Some(Answer::Refused(Refused::Invalid(_)))), "{answer:?}");
}

#[test]
fn a_server_stays_until_the_others_have_room_for_its_data() {
    let (mut world, [m, b, c, _], _) = cast();
    world.server(m).live = 4 << 30;
    cut(&mut world, &[b, c], &[m], 5_000);
    assert_eq!(world.state_of(m), Up);
    assert!(failures(&mut world).obstacle.unwrap().contains("of memory"));
    world.server(m).live = 0;
    cut(&mut world, &[b, c], &[m], 500);
    assert_eq!(world.state_of(m), Crashed);
}

#[test]
fn a_server_stays_while_its_log_may_have_no_other_copy() {
    let (mut world, [m, b, c, d], _) = cast();
    let lost = [5, 6].map(|nonce| world.serve(nonce, None));
    world.run(200);
    world.server(m).under_replicated = 1;
    for server in lost {
        world.kill(server);
    }
    cut(&mut world, &[m], &[b, c, d], 5_000);
    assert_eq!(world.state_of(m), Up);
    assert!(failures(&mut world).obstacle.unwrap().contains("no other copy"));
}

#[test]
fn neither_a_pause_nor_a_shutdown_counts_as_a_cut() {
    let (mut world, [m, b, c, _], _) = cast();
    for _ in 0..3 {
        cut(&mut world, &[b, c], &[m], 1_500);
        let paused = world.servers.remove(&m).unwrap();
        cut(&mut world, &[b, c], &[m], 500);
        world.servers.insert(m, paused);
    }
    world.ask(Request::HoldCrashes);
    cut(&mut world, &[b, c], &[m], 4_500);
    assert_eq!(world.state_of(m), Up);
    cut(&mut world, &[b, c], &[m], 1_000);
    assert_eq!(world.state_of(m), Crashed);
}

#[test]
fn a_server_behind_a_full_link_lives_by_its_reports_and_its_late_replies() {
    let (mut world, [m, b, ..], _) = cast();
    world.servers.remove(&m);
    for _ in 0..20 {
        world.ask(Request::Suspect { server: b, by: m, symptom: Symptom::Silent });
        world.run(200);
    }
    for _ in 0..20 {
        world.input(ALONE, |core, now| core.handle_probe_failed(now, m, false));
        world.input(ALONE, |core, now| core.handle_late_reply(now, m));
        world.run(200);
    }
    assert_eq!(world.state_of(m), Up);
}

#[test]
fn repeated_silence_doubles_the_back_off_and_restarts_cost_nothing() {
    let (mut world, ..) = cast();
    let mut server = world.serve(5, None);
    let mut waits = Vec::new();
    for nonce in 6..12 {
        match nonce {
            6..9 => world.kill(server),
            _ => drop(world.servers.remove(&server)),
        }
        world.until("declared crashed", |world| world.state_of(server) == Crashed);
        server = world.serve(nonce, Some(server));
        assert_eq!(world.state_of(server), Up);
        let report = failures(&mut world);
        waits
            .push(report.backed_off.first().map_or(0, |server| server.left_us.div_ceil(1_000_000)));
    }
    assert_eq!(waits, [0, 0, 0, 0, 30, 60]);
    world.ask(Request::BalanceOnce);
    assert!(failures(&mut world).backed_off.is_empty());
}

planted::caught! {
    mutants::GAPS_EXCUSE_FOR_EVER => gaps_in_heartbeats_excuse_a_silence_only_if_it_ends_with_them,
    mutants::TAKE_OUT_REGARDLESS => a_server_stays_until_the_others_have_room_for_its_data,
    mutants::NO_PROBATION => a_liar_takes_out_only_itself_also_after_it_has_rejoined,
}
