//! Calls that come again: late, twice, out of order, at the master that recovered their tablet.

use ramkeep_master::store::{MasterLease, Store, WallClock};
use ramkeep_wire::data::{Op, RejectRules, Status};
use ramkeep_wire::entry::Entry;
use ramkeep_wire::limits::{MAX_CLIENTS_PER_PAGE, MAX_RPC_WINDOW};
use ramkeep_wire::{ClientId, EndedClients, EndedRound, LogPosition, ServerId};

use crate::rig::{
    Ask, Connection, MASTER, Reply, SEGMENT, TABLE, ask, begin, call_of, caller, each_entry, empty,
    finish, log_of, lost, make_durable, recover_table, recovered, recovered_knowing,
    replay_segment, store, whole,
};

pub(crate) const ONE: &[u8] = &1_i64.to_le_bytes();

const CLIENT: ClientId = ClientId(4);

/// The result of a call, once the log is durable.
fn call(store: &Store, ack: u64, rpc: u64, ask: Ask<'_>) -> Reply {
    call_of(CLIENT, store, ack, rpc, ask)
}

pub(crate) fn if_absent<'a>(key: &'a [u8], value: &'a [u8]) -> Ask<'a> {
    let rules = RejectRules { exists: true, ..RejectRules::default() };
    Ask { rules, ..ask(Op::Write, key, value) }
}

fn counter(store: &Store, key: &[u8]) -> i64 {
    let read = Connection::default().read(store, key).unwrap();
    read.value.try_into().map_or(0, i64::from_le_bytes)
}

fn completions(store: &Store) -> usize {
    let mut count = 0;
    each_entry(store, LogPosition(u64::MAX), |_, entry| {
        count += usize::from(matches!(entry, Entry::Completion(_)));
    });
    count
}

#[test]
fn a_call_that_comes_again_gets_its_result_and_does_not_run() {
    let store = store(true, SEGMENT, 8);
    let asks = || {
        [
            ask(Op::Write, b"k", b"v"),
            ask(Op::Increment, b"n", ONE),
            ask(Op::Remove, b"k", b""),
            ask(Op::Remove, b"k", b""),
        ]
    };
    let mut first = Vec::new();
    for (rpc, ask) in (1..).zip(asks()) {
        first.push(call(&store, 0, rpc, ask));
    }
    let end = store.writer().log().appended_position();
    for (rpc, ask) in (1..).zip(asks()) {
        assert_eq!(call(&store, 0, rpc, ask), first[rpc as usize - 1]);
    }
    assert_eq!(store.writer().log().appended_position(), end);
    assert_eq!(counter(&store, b"n"), 1);
}

#[test]
fn a_call_that_comes_again_waits_for_the_first_to_be_durable() {
    let store = store(true, SEGMENT, 8);
    let mut first = caller(CLIENT, 0, 1);
    let mut second = caller(CLIENT, 0, 1);
    assert_eq!(first.try_call(&store, ask(Op::Increment, b"n", ONE)), None);
    assert_eq!(second.try_call(&store, ask(Op::Increment, b"n", ONE)), None);
    second.release(&store);
    assert!(second.replies().is_empty(), "nothing is durable yet");
    make_durable(&store);
    second.release(&store);
    let replies: Vec<_> = second.replies().into_values().collect();
    assert_eq!(replies, [Reply::new(Status::Ok, 1, ONE)]);
}

#[test]
fn a_result_that_is_told_again_is_a_read() {
    let store = store(true, SEGMENT, 8);
    call(&store, 0, 1, ask(Op::Increment, b"n", ONE));
    let mut again = caller(CLIENT, 0, 1);
    again.send_under(&store, MasterLease::Lost, &[ask(Op::Increment, b"n", ONE)]);
    assert!(again.replies().is_empty(), "the lease is not held");
    again.session.release(&store, WallClock::STOPPED, || MasterLease::Gone, &mut again.out);
    let replies: Vec<_> = again.replies().into_values().collect();
    assert_eq!(replies, [Reply::new(Status::WrongServer, 0, b"")]);
}

#[test]
fn a_call_that_was_rejected_is_not_done_when_it_comes_late() {
    let store = store(true, SEGMENT, 8);
    call(&store, 0, 1, ask(Op::Write, b"k", b"old"));
    let rejected = call(&store, 1, 2, if_absent(b"k", b"new"));
    assert_eq!(rejected, Reply::new(Status::Rejected, 1, b""));
    call_of(ClientId(9), &store, 0, 1, ask(Op::Remove, b"k", b""));
    assert_eq!(call(&store, 1, 2, if_absent(b"k", b"new")), rejected);
    let read = Connection::default().read(&store, b"k").unwrap();
    assert_eq!(read.status, Status::Absent);
}

#[test]
fn a_call_that_is_over_by_its_clients_word_is_stale() {
    let store = store(true, SEGMENT, 8);
    for rpc in 1..=3 {
        call(&store, 0, rpc, ask(Op::Increment, b"n", ONE));
    }
    call(&store, 2, 4, ask(Op::Increment, b"n", ONE));
    for rpc in 1..=2 {
        let late = call(&store, 0, rpc, ask(Op::Increment, b"n", ONE));
        assert_eq!(late.status, Status::Stale);
    }
    let third = call(&store, 0, 3, ask(Op::Increment, b"n", ONE));
    assert_eq!(third, Reply::new(Status::Ok, 3, &3_i64.to_le_bytes()));
    assert_eq!(counter(&store, b"n"), 4);
}

#[test]
fn calls_are_told_apart_by_client_and_those_of_nobody_run_each_time() {
    let store = store(true, SEGMENT, 8);
    for client in [1, 2, 0, 0, 1, 2] {
        call_of(ClientId(client), &store, 0, 1, ask(Op::Increment, b"n", ONE));
    }
    assert_eq!(counter(&store, b"n"), 4);
    assert_eq!(completions(&store), 2);
}

#[test]
fn nothing_of_a_client_whose_lease_has_ended_runs() {
    let store = store(true, SEGMENT, 8);
    call(&store, 0, 1, ask(Op::Increment, b"n", ONE));
    let holding =
        |ids: &[u64]| EndedClients::among(ids.iter().copied().map(ClientId), ClientId(100));
    store.clients_ended(&holding(&[CLIENT.0, 7]));
    let known = call(&store, 0, 1, ask(Op::Increment, b"n", ONE));
    assert_eq!(known.status, Status::Ok, "its lease is held");
    store.clients_ended(&holding(&[7]));
    for rpc in [1, 2] {
        let reply = call(&store, 0, rpc, ask(Op::Increment, b"n", ONE));
        assert_eq!(reply.status, Status::LeaseOver);
    }
    store.clients_ended(&holding(&[CLIENT.0, 7]));
    let reply = call(&store, 0, 1, ask(Op::Increment, b"n", ONE));
    assert_eq!(reply.status, Status::LeaseOver, "old news changes nothing");
    for client in [7, 100] {
        call_of(ClientId(client), &store, 0, 1, ask(Op::Increment, b"n", ONE));
    }
    assert_eq!(counter(&store, b"n"), 3);
}

/// The coordinator's report when only one lease up to `last` has ended.
fn all_pages(last: u64, ended: ClientId) -> Vec<EndedClients> {
    let mut pages = Vec::new();
    let mut round = EndedRound::default();
    while !round.is_complete() {
        let from = round.wants();
        let living = (from.0.max(1)..=last).map(ClientId);
        let living = living.filter(|client| *client != ended);
        let page = EndedClients::page(from, living, ClientId(last + 1));
        round.took(&page);
        pages.push(page);
    }
    pages
}

#[test]
fn however_many_clients_live_those_that_have_ended_are_refused_and_forgotten() {
    let many = 5 * MAX_CLIENTS_PER_PAGE as u64;
    let first = store(true, SEGMENT, 20);
    let ended = ClientId(many - 10);
    for client in [1, many, ended.0] {
        let client = ClientId(client);
        call_of(client, &first, 0, 1, ask(Op::Increment, b"n", ONE));
    }
    let pages = all_pages(many, ended);
    assert!(pages.len() > 4, "{}", pages.len());
    let second = recovered_knowing(&first, &pages);
    assert_eq!(completions(&second), 2, "of those who live");
    pages.iter().for_each(|page| first.clients_ended(page));
    for store in [&first, &second] {
        let over = call_of(ended, store, 0, 1, ask(Op::Increment, b"n", ONE));
        assert_eq!(over.status, Status::LeaseOver);
        for client in [1, many] {
            let client = ClientId(client);
            let known = call_of(client, store, 0, 1, ask(Op::Increment, b"n", ONE));
            assert_eq!(known.status, Status::Ok);
        }
        assert_eq!(counter(store, b"n"), 3);
    }
}

#[test]
fn a_call_too_far_ahead_of_what_is_over_has_to_wait() {
    let store = store(true, SEGMENT, 8);
    let last = call(&store, 10, 10 + MAX_RPC_WINDOW, ask(Op::Increment, b"n", ONE));
    assert_eq!(last.status, Status::Ok);
    let over = call(&store, 10, 11 + MAX_RPC_WINDOW, ask(Op::Increment, b"n", ONE));
    assert_eq!(over.status, Status::RetryLater);
    let later = call(&store, 11, 11 + MAX_RPC_WINDOW, ask(Op::Increment, b"n", ONE));
    assert_eq!(later.status, Status::Ok);
}

#[test]
fn a_call_runs_once_across_recoveries() {
    let first = store(true, SEGMENT, 20);
    let done = call(&first, 0, 5, ask(Op::Increment, b"n", ONE));
    call_of(ClientId(9), &first, 0, 1, ask(Op::Increment, b"n", ONE));
    let second = recovered(&first);
    assert_eq!(call(&second, 0, 5, ask(Op::Increment, b"n", ONE)), done);
    let third = recovered_from(&second);
    assert_eq!(call(&third, 0, 5, ask(Op::Increment, b"n", ONE)), done);
    assert_eq!(counter(&third, b"n"), 2);
}

/// What a second recovery makes of a master that has recovered: earlier entries don't count.
fn recovered_from(store: &Store) -> Store {
    let takeover = store.tablets().iter().next().unwrap().takeover;
    let target = empty(200);
    recover_table(&target, takeover, &log_of(store, ServerId(8)));
    target
}

#[test]
fn only_what_may_be_asked_for_again_is_replayed() {
    let first = store(true, SEGMENT, 60);
    for rpc in 1..=100 {
        call(&first, rpc.max(3) - 3, rpc, ask(Op::Increment, b"n", ONE));
    }
    let second = recovered(&first);
    assert_eq!((completions(&first), completions(&second)), (100, 3));
    let stale = call(&second, 0, 50, ask(Op::Increment, b"n", ONE));
    assert_eq!(stale.status, Status::Stale);
    let ended = EndedClients::among([].into_iter(), ClientId(100));
    let third = recovered_knowing(&first, &[ended]);
    assert_eq!(completions(&third), 0);
    let over = call(&third, 0, 100, ask(Op::Increment, b"n", ONE));
    assert_eq!(over.status, Status::LeaseOver);
}

#[test]
fn a_tablet_that_is_recovered_a_second_time_brings_its_calls_again() {
    let first = store(true, SEGMENT, 20);
    let done = call(&first, 0, 1, ask(Op::Increment, b"n", ONE));
    let target = empty(200);
    let all = [lost(whole(TABLE), LogPosition::ZERO)];
    let mut earlier = begin(&target, &all);
    for segment in log_of(&first, MASTER) {
        replay_segment(&mut earlier, &target, &segment).unwrap();
    }
    finish(&mut earlier, &target);
    target.end_replay(earlier.id());
    // It was not taken; another attempt begins, and what the first appended is before its takeover.
    recover_table(&target, LogPosition::ZERO, &log_of(&first, MASTER));
    let last = recovered_from(&target);
    assert_eq!(call(&last, 0, 1, ask(Op::Increment, b"n", ONE)), done);
    assert_eq!(counter(&last, b"n"), 1);
}

#[test]
fn removals_are_remembered_in_full_memory_too() {
    let store = store(true, SEGMENT, 4);
    let mut keys = Vec::new();
    let write = |key: &[u8]| call_of(ClientId(0), &store, 0, 0, ask(Op::Write, key, b"v")).status;
    for key in (0..).map(u64::to_le_bytes) {
        match write(&key) {
            Status::Ok => keys.push(key),
            status => {
                assert_eq!(status, Status::OutOfMemory);
                break;
            }
        }
    }
    for (rpc, key) in (1..).zip(&keys) {
        let removed = loop {
            // All before it are over.
            let reply = call(&store, rpc - 1, rpc, ask(Op::Remove, key, b""));
            if reply.status != Status::RetryLater {
                break reply;
            }
        };
        assert_eq!(removed.status, Status::Ok);
        let again = call(&store, rpc - 1, rpc, ask(Op::Remove, key, b""));
        assert_eq!(again, removed);
    }
    assert_eq!(store.stats().objects, 0);
}

#[test]
fn a_client_that_never_acknowledges_keeps_no_other_from_writing() {
    let store = store(true, SEGMENT, 16);
    call(&store, 0, 1, ask(Op::Write, b"k", b"v"));
    let refused = |rpc| call(&store, 0, rpc, if_absent(b"k", b"w")).status;
    let kept = (2..).take_while(|rpc| refused(*rpc) != Status::RetryLater);
    assert!(kept.count() > 2);
    let other = ClientId(CLIENT.0 + 1);
    for rpc in 1..4 {
        let reply = call_of(other, &store, 0, rpc, ask(Op::Write, b"k", b"w"));
        assert_eq!(reply.status, Status::Ok, "call {rpc}");
    }
}

/// Runs the calls `rpcs` of a client that has acknowledged nothing. Returns how many were admitted.
fn admitted(client: ClientId, store: &Store, rpcs: impl Iterator<Item = u64>) -> usize {
    let status = |rpc| call_of(client, store, 0, rpc, ask(Op::Remove, b"k", b"")).status;
    rpcs.filter(|rpc| status(*rpc) != Status::RetryLater).count()
}

#[test]
fn young_calls_leave_room_for_the_oldest_however_many_clients_are_known() {
    for idle_clients in [0, 100] {
        let store = store(true, SEGMENT, 400);
        for client in 10..10 + idle_clients {
            assert_eq!(admitted(ClientId(client), &store, 1..2), 1);
        }
        let young = admitted(CLIENT, &store, 2_001..4_000);
        assert!((100..1_000).contains(&young), "{young}");
        assert_eq!(admitted(CLIENT, &store, (1..=100).rev()), 100);
    }
}

#[test]
fn a_client_saves_no_more_results_by_sending_its_calls_in_another_order() {
    let saved = |rpcs: Vec<u64>| admitted(CLIENT, &store(true, SEGMENT, 16), rpcs.into_iter());
    let most = saved((1..1_000).collect());
    assert!(most < 200, "{most}");
    assert!(saved((1..1_000).rev().collect()) <= most);
    assert!(saved((1..1_000).map(|rpc| rpc * 387 % 1_000).collect()) <= most);
}

#[test]
fn what_a_client_may_ask_for_again_is_there_however_often_the_log_is_cleaned() {
    let store = store(true, SEGMENT, 8);
    let first = call_of(CLIENT, &store, 0, 1, ask(Op::Increment, b"n", ONE));
    let began = store.stats().cleaning;
    let mut connection = Connection::default();
    while store.stats().cleaning.emptied < began.emptied + 60 * u64::from(SEGMENT) {
        let key = [store.stats().cleaning.written as u8 % 50];
        connection.write(&store, &key, &[7; 100]);
        make_durable(&store);
    }
    let mut found = 0;
    each_entry(&store, LogPosition(u64::MAX), |_, entry| match entry {
        Entry::Completion(call) if call.client == CLIENT => found += 1,
        _ => {}
    });
    assert_eq!(found, 1);
    let again = call_of(CLIENT, &store, 0, 1, ask(Op::Increment, b"n", ONE));
    assert_eq!(again, first);
}

planted::caught! {
    ramkeep_master::mutants::DROP_LIVE_COMPLETIONS => what_a_client_may_ask_for_again_is_there_however_often_the_log_is_cleaned,
    ramkeep_master::mutants::FORGET_COMPLETION => a_call_that_comes_again_gets_its_result_and_does_not_run,
    ramkeep_master::mutants::FORGET_UNACKNOWLEDGED => a_call_that_is_over_by_its_clients_word_is_stale,
    ramkeep_master::mutants::SERVE_ENDED_CLIENTS => nothing_of_a_client_whose_lease_has_ended_runs,
    ramkeep_master::mutants::COMPLETIONS_NOT_REPLAYED => a_call_runs_once_across_recoveries,
}
