//! Recoveries in the state: plans, attempts and new owners.

use ramkeep_coordinator::limits::LOSSES_KEPT;
use ramkeep_wire::coordinator::{LossKind, LossRecord, MAX_NAMED_TABLES};

use super::*;

/// A master that crashed with the only tablet of a table, and two others.
pub(super) fn crashed() -> (State, ServerId, [ServerId; 2], TableId) {
    let mut state = bootstrapped();
    let dead = up(&mut state, 1);
    let table = made(&mut state, "t");
    let served = taken(dead, range(table, 0, u64::MAX));
    decide(&mut state, &served);
    let others = [up(&mut state, 2), up(&mut state, 3)];
    crash(&mut state, dead);
    (state, dead, others, table)
}

pub(super) fn states(state: &State, table: TableId) -> Vec<(ServerId, TabletState, LogPosition)> {
    let tablets = state.table(table).unwrap().table.tablets.iter();
    tablets.map(|t| (t.owner, t.state, t.takeover)).collect()
}

pub(super) fn is_recovered(state: &State, server: ServerId) -> bool {
    let mut entries = state.server_list().servers.into_iter();
    entries.any(|entry| entry.server == server && entry.recovered)
}

#[test]
fn the_partitions_of_a_plan_are_taken_over_one_by_one() {
    let (mut state, dead, [b, c], table) = crashed();
    let low = range(table, 0, 99);
    let high = range(table, 100, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[low], b), (&[high], c)]));
    let old = LogPosition(77);
    let waits = (dead, TabletState::Recovering, old);
    assert_eq!(states(&state, table), [waits, waits]);
    let parts = &state.recoveries().by_master(dead).unwrap().partitions;
    assert_eq!([parts[0].attempt, parts[1].attempt], [1, 2]);
    assert_eq!(parts[1].tablets[0].takeover, old);

    decide(&mut state, &recovered(dead, 2, c, &[(high, 500)]));
    let taken_over = (c, TabletState::Assigning, LogPosition(500));
    assert_eq!(states(&state, table), [waits, taken_over]);
    // It serves the tablet, and says where its log is by now: the replayed entries lie before that.
    decide(&mut state, &Command::TabletsTaken { owner: c, taken: vec![(high, LogPosition(900))] });
    let served = (c, TabletState::Normal, LogPosition(500));
    assert_eq!(states(&state, table), [waits, served]);

    decide(&mut state, &Command::Fenced { server: dead });
    assert!(!is_recovered(&state, dead), "a tablet waits for its log");
    let list = state.list_version();
    decide(&mut state, &recovered(dead, 1, b, &[(low, 600)]));
    assert!(is_recovered(&state, dead) && state.list_version() > list);
    assert!(state.recoveries().by_master(dead).is_none());
}

#[test]
fn where_a_log_ends_is_decided_once() {
    let (mut state, dead, [b, c], table) = crashed();
    let whole = range(table, 0, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[whole], b)]));
    assert_invalid(&mut state, &plan(dead, 8, &[(&[whole], c)]));
    assert_invalid(&mut state, &plan(dead, 7, &[(&[whole], c)]));
    assert_eq!(state.recoveries().by_master(dead).unwrap().end, end(7));
}

#[test]
fn a_plan_tiles_whole_tablets_that_are_down() {
    let (mut state, dead, [b, c], table) = crashed();
    let before = state.to_bytes();
    let bad: [&[TabletGrant]; 5] = [
        &[range(table, 0, 99)],
        &[range(table, 1, u64::MAX)],
        &[range(table, 0, 99), range(table, 101, u64::MAX)],
        &[range(table, 0, 99), range(table, 99, u64::MAX)],
        &[],
    ];
    for grants in bad {
        assert_invalid(&mut state, &plan(dead, 7, &[(grants, b)]));
    }
    let whole = range(table, 0, u64::MAX);
    assert_invalid(&mut state, &plan(b, 7, &[(&[whole], c)]));
    let by_the_dead = state.apply(&plan(dead, 7, &[(&[whole], dead)]));
    assert_eq!(by_the_dead, Err(Refused::Crashed));
    assert_eq!(state.to_bytes(), before);
}

#[test]
fn nothing_is_freed_while_a_planned_tablet_waits() {
    let (mut state, dead, [b, c], table) = crashed();
    decide(&mut state, &Command::Fenced { server: dead });
    let low = range(table, 0, 99);
    let high = range(table, 100, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[low], b), (&[high], c)]));
    assert!(!is_recovered(&state, dead), "nothing is replayed yet");
    decide(&mut state, &recovered(dead, 1, b, &[(low, 500)]));
    assert!(!is_recovered(&state, dead), "one partition still waits");
    decide(&mut state, &recovered(dead, 2, c, &[(high, 500)]));
    assert!(is_recovered(&state, dead));
}

#[test]
fn a_recovery_master_that_was_given_up_gets_nothing() {
    let (mut state, dead, [b, c], table) = crashed();
    let whole = range(table, 0, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[whole], b)]));
    let assign = |attempt, by| Command::AssignRecovery { master: dead, attempt, by };
    decide(&mut state, &assign(1, c));
    assert_invalid(&mut state, &assign(1, b));
    assert_invalid(&mut state, &recovered(dead, 1, b, &[(whole, 500)]));
    assert_invalid(&mut state, &recovered(dead, 2, b, &[(whole, 500)]));
    crash(&mut state, c);
    let dead_too = state.apply(&recovered(dead, 2, c, &[(whole, 500)]));
    assert_eq!(dead_too, Err(Refused::Crashed));
    assert_eq!(state.apply(&assign(2, c)), Err(Refused::Crashed));
    decide(&mut state, &assign(2, b));
    decide(&mut state, &recovered(dead, 3, b, &[(whole, 500)]));
    let owner = (b, TabletState::Assigning, LogPosition(500));
    assert_eq!(states(&state, table), [owner]);
}

#[test]
fn a_recovery_master_that_crashes_is_recovered_from_where_its_replay_began() {
    let (mut state, dead, [b, c], table) = crashed();
    let whole = range(table, 0, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[whole], b)]));
    decide(&mut state, &recovered(dead, 1, b, &[(whole, 500)]));
    crash(&mut state, b);
    assert_eq!(states(&state, table), [(b, TabletState::Down, LogPosition(500))]);
    decide(&mut state, &plan(b, 9, &[(&[whole], c)]));
    let part = &state.recoveries().by_master(b).unwrap().partitions[0];
    assert_eq!(part.tablets[0].takeover, LogPosition(500));
}

#[test]
fn a_recovery_goes_on_without_a_table_that_is_dropped() {
    let (mut state, dead, [b, _], table) = crashed();
    decide(&mut state, &Command::Fenced { server: dead });
    let whole = range(table, 0, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[whole], b)]));
    decide(&mut state, &Command::ForceDrop(table));
    assert!(state.table(table).is_none(), "its owner is fenced");
    assert!(state.recoveries().by_master(dead).is_none());
    assert!(is_recovered(&state, dead));
    assert_invalid(&mut state, &recovered(dead, 1, b, &[(whole, 500)]));
}

#[test]
fn a_crashed_server_without_tablets_is_recovered_once_it_is_fenced() {
    let mut state = bootstrapped();
    let dead = up(&mut state, 1);
    crash(&mut state, dead);
    assert!(!is_recovered(&state, dead));
    decide(&mut state, &Command::Fenced { server: dead });
    assert!(is_recovered(&state, dead));
}

#[test]
fn a_plan_whose_end_is_lost_is_given_up_and_another_end_can_be_decided() {
    let (mut state, dead, [b, c], table) = crashed();
    let low = range(table, 0, 99);
    let high = range(table, 100, u64::MAX);
    let give_up = |number| Command::GiveUpPlan { master: dead, end: end(number) };
    assert_eq!(state.apply(&give_up(7)), Err(Refused::Unknown));
    decide(&mut state, &plan(dead, 7, &[(&[low], b), (&[high], c)]));
    decide(&mut state, &recovered(dead, 2, c, &[(high, 500)]));
    assert_invalid(&mut state, &give_up(6));
    decide(&mut state, &give_up(7));
    let down = (dead, TabletState::Down, LogPosition(77));
    let taken_over = (c, TabletState::Assigning, LogPosition(500));
    assert_eq!(states(&state, table), [down, taken_over]);
    decide(&mut state, &plan(dead, 6, &[(&[low], b)]));
    let record = state.recoveries().by_master(dead).unwrap();
    assert_eq!((record.partitions[0].attempt, record.end), (3, end(6)));
}

pub(super) fn accept(master: ServerId, dead: &[ServerId], segments: &[u64], tail: bool) -> Command {
    Command::AcceptLoss(AcceptedLoss {
        master,
        loss: Loss {
            dead: dead.to_vec(),
            segments: segments.iter().copied().map(SegmentId).collect(),
            tail: tail.then_some(LogPosition::ZERO),
        },
    })
}

#[test]
fn a_loss_is_accepted_only_of_a_log_that_is_waited_for_and_with_servers_that_are_dead() {
    let (mut state, dead, [b, c], _) = crashed();
    crash(&mut state, c);
    let before = state.to_bytes();
    let wrong = [
        accept(b, &[], &[], true),
        accept(c, &[], &[], true),
        accept(dead, &[], &[], false),
        accept(dead, &[b], &[], true),
        accept(dead, &[ServerId(99)], &[], true),
        accept(dead, &[c, c], &[], true),
        accept(dead, &[c], &[5, 4], false),
    ];
    for command in wrong {
        assert_invalid(&mut state, &command);
    }
    assert_eq!(state.to_bytes(), before);
    decide(&mut state, &accept(dead, &[c], &[4, 5], false));
    let lost = state.losses().of(dead).unwrap();
    assert_eq!(lost.segments, [SegmentId(4), SegmentId(5)]);
}

fn only_record(state: &State) -> LossRecord {
    let restarted = State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap();
    let [record] = Vec::from_iter(restarted.losses().records()).try_into().unwrap();
    record
}

#[test]
fn the_record_of_a_loss_keeps_its_worst_kind_and_outlives_its_tables() {
    let (mut state, master, ..) = crashed();
    made(&mut state, "unharmed");
    let loss = Loss { tail: Some(LogPosition(9)), ..Loss::default() };
    let power_loss = Command::AcceptPowerLoss(AcceptedLoss { master, loss });
    let record = |kind| LossRecord { master, kind, tables: vec!["t".into()], more_tables: 0 };
    for (command, kind) in [
        (power_loss.clone(), LossKind::PowerFailure),
        (accept(master, &[], &[], true), LossKind::Tail),
        (accept(master, &[], &[4], true), LossKind::Segments),
        (power_loss, LossKind::Segments),
    ] {
        decide(&mut state, &command);
        assert_eq!(only_record(&state), record(kind));
    }
    decide(&mut state, &Command::Fenced { server: master });
    let table = state.tables().by_name("t").unwrap().table.table;
    decide(&mut state, &Command::ForceDrop(table));
    assert!(state.table(table).is_none());
    assert_eq!(only_record(&state), record(LossKind::Segments));
}

#[test]
fn the_record_of_a_loss_names_the_first_tables_and_counts_the_rest() {
    let mut state = bootstrapped();
    let master = up(&mut state, 1);
    let names = Vec::from_iter((0..MAX_NAMED_TABLES + 3).map(|number| format!("t{number:02}")));
    for name in names.iter().rev() {
        let table = made(&mut state, name);
        decide(&mut state, &taken(master, range(table, 0, u64::MAX)));
    }
    crash(&mut state, master);
    decide(&mut state, &accept(master, &[], &[], true));
    let record = only_record(&state);
    assert_eq!(record.tables, names[..MAX_NAMED_TABLES]);
    assert_eq!(record.more_tables, 3);
}

#[test]
fn the_oldest_losses_are_forgotten_unless_a_tablet_waits() {
    let (mut state, waited_for, others, _) = crashed();
    decide(&mut state, &accept(waited_for, &[], &[], true));
    others.into_iter().for_each(|server| crash(&mut state, server));
    let mut masters = Vec::new();
    let of_masters = (10_u8..).filter(|nonce| !nonce.is_multiple_of(5));
    for nonce in of_masters.take(LOSSES_KEPT + 8) {
        let master = up(&mut state, nonce);
        let name = nonce.to_string();
        let table = made(&mut state, &name);
        crash(&mut state, master);
        decide(&mut state, &accept(master, &[], &[], true));
        decide(&mut state, &Command::Fenced { server: master });
        decide(&mut state, &Command::ForceDrop(table));
        masters.push(master);
    }
    let kept = Vec::from_iter(state.losses().iter().map(|loss| loss.master));
    assert_eq!(kept, [&[waited_for], &masters[9..]].concat());
}

#[test]
fn a_plan_is_given_up_with_what_was_lost_after_it_and_no_try_is_numbered_twice() {
    let (mut state, dead, [b, c], table) = crashed();
    let low = range(table, 0, 99);
    let high = range(table, 100, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[low], b), (&[high], c)]));
    decide(&mut state, &recovered(dead, 2, c, &[(high, 500)]));
    decide(&mut state, &accept(dead, &[], &[4], false));
    assert!(state.recoveries().by_master(dead).is_none());
    let down = (dead, TabletState::Down, LogPosition(77));
    let taken_over = (c, TabletState::Assigning, LogPosition(500));
    assert_eq!(states(&state, table), [down, taken_over]);
    assert_invalid(&mut state, &recovered(dead, 1, b, &[(low, 600)]));

    // Another end, for what is left.
    decide(&mut state, &plan(dead, 6, &[(&[low], c)]));
    let record = state.recoveries().by_master(dead).unwrap();
    assert_eq!((record.partitions[0].attempt, record.end), (3, end(6)));
    decide(&mut state, &recovered(dead, 3, c, &[(low, 600)]));
    decide(&mut state, &Command::Fenced { server: dead });
    assert!(is_recovered(&state, dead));
}

#[test]
fn frames_that_came_back_through_another_that_crashed_are_not_away() {
    let mut state = bootstrapped();
    let first = up(&mut state, 1);
    let enlisted = |state: &mut State, nonce, old| match state.apply(&enlist(nonce, Some(old))) {
        Ok(Applied::Server(server)) => server,
        other => panic!("{other:?}"),
    };
    let second = enlisted(&mut state, 2, first.0);
    assert!(state.servers().away().is_empty());
    crash(&mut state, second);
    assert_eq!(state.servers().away(), [first, second].into());
    enlisted(&mut state, 3, second.0);
    assert!(state.servers().away().is_empty());
}

planted::caught! {
    ramkeep_coordinator::mutants::TAKE_LATE_RECOVERED => a_recovery_master_that_was_given_up_gets_nothing,
    ramkeep_coordinator::mutants::FREED_EARLY => nothing_is_freed_while_a_planned_tablet_waits,
}
