//! The attempts of recovery masters, and the orders that they get.

use ramkeep_wire::coordinator::{Answer, Heartbeat, Request};
use ramkeep_wire::limits::MAX_CLIENTS_PER_PAGE;
use ramkeep_wire::order::RecoveryOrder;
use ramkeep_wire::{ClientId, ClientLease, EndedRound, HeldAttempt, LogPosition, ServerId};

use super::recovery::cast;
use super::world::*;

/// More clients with a lease than one page names.
fn lease_many(world: &mut World) -> Vec<ClientLease> {
    let clients = 2 * MAX_CLIENTS_PER_PAGE as u64 + 9;
    let open = |client: u64| {
        let nonce = u128::from(client).to_le_bytes();
        match world.answer(Request::OpenClientLease { nonce }) {
            Answer::ClientLease { lease, .. } => lease,
            other => panic!("{other:?}"),
        }
    };
    (1..=clients).map(open).collect()
}

#[test]
fn a_report_is_answered_with_the_page_of_ended_clients_that_it_asks_for() {
    let (mut world, [m, ..], _) = cast();
    let leases = lease_many(&mut world);
    let clients = leases.len() as u64;
    let hear = |world: &mut World, clients| {
        let report = Heartbeat { clients, ..Heartbeat::of(m) };
        match world.answer(Request::Heartbeat(report)) {
            Answer::Heard { ended, .. } => ended,
            other => panic!("{other:?}"),
        }
    };
    let lease = leases[leases.len() - 2];
    let late = lease.client;
    world.answer(Request::CloseClientLease { lease });
    world.restart();
    let page = hear(&mut world, Some(ClientId(2 * MAX_CLIENTS_PER_PAGE as u64)));
    assert_eq!(page.below, ClientId(clients + 1), "whoever leads");
    assert!(page.from < late && !page.except.contains(&late));
    assert_eq!(page.except.len(), 9);
    let nothing = hear(&mut world, None);
    assert!(nothing.below == ClientId(0) && nothing.except.is_empty());
}

/// The orders that a recovery master of `master` received.
fn orders(world: &World, master: ServerId) -> Vec<RecoveryOrder> {
    let fakes = world.servers.values();
    let orders = fakes.flat_map(|fake| &fake.recoveries);
    orders.filter(|order| order.master == master).cloned().collect()
}

#[test]
fn with_its_orders_a_recovery_master_hears_of_all_leases_that_have_ended() {
    let (mut world, [m, ..], _) = cast();
    lease_many(&mut world);
    world.behave(&Behaviour::Goes);
    world.kill(m);
    world.until("told", |world| orders(world, m).len() > 2);
    // A new leader does not know which pages were sent.
    world.restart();
    let before = orders(&world, m).len();
    let is_told = |orders: &[RecoveryOrder]| {
        let mut round = EndedRound::default();
        orders.iter().for_each(|order| round.took(&order.ended));
        round.is_complete()
    };
    world.until("all is told", |world| is_told(&orders(world, m)[before..]));
    let all = orders(&world, m);
    assert!(is_told(&all[..3]), "one page with each order");
    assert!(all.iter().all(|order| order.id() == all[0].id()));
}

#[test]
fn a_report_is_answered_with_the_tries_that_are_over() {
    let (mut world, [m, ..], table) = cast();
    world.behave(&Behaviour::Goes);
    world.kill(m);
    world.until("replayed", |world| !orders(world, m).is_empty());
    let by = world.state().recoveries().by_master(m).unwrap().partitions[0].by;
    let tried = HeldAttempt { id: orders(&world, m)[0].id(), takeover: Some(LogPosition(77)) };
    let over = |world: &mut World| {
        let report = Heartbeat { tries: vec![tried], ..Heartbeat::of(by) };
        match world.answer(Request::Heartbeat(report)) {
            Answer::Heard { over, .. } => over,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(over(&mut world), [], "it is replayed, and will be taken over");
    world.ask(Request::ForceDrop(table));
    world.run(2);
    world.restart();
    assert_eq!(over(&mut world), [tried], "whoever leads");
}
