//! Adds to counters, in one phase and in two.

use ramkeep_master::store::Store;
use ramkeep_wire::ClientId;
use ramkeep_wire::commit::CommitPart;
use ramkeep_wire::data::{Addition, Item, Op, RejectRules, Status};
use ramkeep_wire::transaction::{Change, Decision, Prepare, Shrinks};

use super::one_phase::{encoded, write};
use super::transactions::{decide, prepare_item};
use crate::rig::{
    Connection, Reply, ask, call_of, call_or_park, caller, make_durable, plain, recovered, store,
};

const STOCK: &[u8] = b"stock";

fn with_stock(count: i64) -> Store {
    let store = store(true, 4_096, 8);
    plain(&store, Op::Increment, STOCK, &count.to_le_bytes());
    store
}

fn stock(store: &Store) -> i64 {
    i64::from_le_bytes(plain(store, Op::Read, STOCK, b"").value.try_into().unwrap())
}

fn take_one() -> Vec<u8> {
    Addition::new(-1, 0..).to_bytes()
}

/// A commit that writes a new order, and takes one from the stock.
fn sale(order: &[u8]) -> Vec<u8> {
    let addition = take_one();
    let mut order = write(order, b"sold");
    order.item.rules = RejectRules { exists: true, ..RejectRules::default() };
    let item = Item { op: Op::Increment, ..write(STOCK, &addition).item };
    encoded(&[order, CommitPart { change: Change::WriteKeepingTtl, item }], true)
}

/// `None` if the sale waits.
fn sell(store: &Store, client: u64, order: &[u8]) -> Option<Reply> {
    call_or_park(store, &mut caller(ClientId(client), 0, 1), ask(Op::Commit, order, &sale(order)))
}

fn prepare_sale(store: &Store, client: u64) -> Status {
    let bare = prepare_item(Change::WriteKeepingTtl, &take_one(), Shrinks::default());
    let mut item = Vec::new();
    Prepare { is_add: true, ..Prepare::read(&bare).unwrap() }.write(&mut item);
    call_of(ClientId(client), store, 0, 1, ask(Op::Prepare, STOCK, &item)).status
}

#[test]
fn a_sale_is_whole_and_happens_once() {
    let store = with_stock(1);
    assert_eq!(sell(&store, 1, b"first").unwrap().status, Status::Ok);
    let sold_out = sell(&store, 2, b"second").unwrap();
    assert_eq!((sold_out.status, sold_out.version.0), (Status::OutOfBounds, 1));
    assert_eq!(sell(&store, 3, b"first").unwrap().status, Status::Rejected, "conditions go first");

    plain(&store, Op::Increment, STOCK, &5_i64.to_le_bytes());
    assert_eq!(sell(&store, 2, b"second").unwrap().status, Status::OutOfBounds, "a late duplicate");
    let store = recovered(&store);
    assert_eq!(sell(&store, 1, b"first").unwrap().status, Status::Ok);
    assert_eq!(stock(&store), 5);
    assert_eq!(plain(&store, Op::Read, b"second", b"").status, Status::Absent);
}

#[test]
fn an_add_is_not_judged_while_another_transaction_has_its_counter() {
    for (decision, status) in
        [(Decision::Abort, Status::Ok), (Decision::Commit, Status::OutOfBounds)]
    {
        let store = with_stock(1);
        assert_eq!(prepare_sale(&store, 1), Status::Ok);
        assert_eq!(prepare_sale(&store, 2), Status::Rejected);
        let waiting = sell(&store, 3, b"order").map(|reply| reply.status);
        assert!(matches!(waiting, None | Some(Status::RetryLater)), "{waiting:?}");

        let store = recovered(&store);
        decide(&store, 1, STOCK, decision);
        assert_eq!(sell(&store, 3, b"order").unwrap().status, status);
        assert_eq!(stock(&store), 0);
    }
}

#[test]
fn an_add_fails_only_because_of_a_durable_counter() {
    let store = with_stock(1);
    let mut first = Connection::default();
    let mut second = Connection::default();
    for buyer in [&mut first, &mut second] {
        assert_eq!(buyer.try_call(&store, ask(Op::Increment, STOCK, &take_one())), None);
    }
    make_durable(&store);
    second.release(&store);
    assert_eq!(second.replies()[&0].status, Status::OutOfBounds);
}

planted::caught! {
    ramkeep_master::mutants::ADD_IGNORES_LOCK => an_add_is_not_judged_while_another_transaction_has_its_counter,
    ramkeep_master::mutants::BOUNDS_BEFORE_DURABLE => an_add_fails_only_because_of_a_durable_counter,
}
