//! Neighbours merge only as their owner has checked them.

use ramkeep_coordinator::mutants;
use ramkeep_wire::order::RecoveredTablet;

use super::*;

fn at(segment: u64) -> LogPosition {
    LogPosition::new(SegmentId(segment), 0)
}

fn moved(state: &mut State, range: TabletGrant, from: ServerId, to: ServerId, takeover: u64) {
    let ranges = vec![range];
    let Applied::Move(id) = decide(state, &Command::BeginMove { ranges, from, to }) else {
        panic!("no move has begun");
    };
    let outcome = Ok((at(takeover), 0));
    decide(state, &Command::EndMove { id, outcome });
    decide(state, &Command::CloseMove(id));
}

#[test]
fn neighbours_merge_unless_one_has_left_and_returned_since_the_check() {
    let mut state = bootstrapped();
    let first = up(&mut state, 1);
    let table = made(&mut state, "t");
    decide(&mut state, &taken(first, range(table, 0, u64::MAX)));
    let owner = up(&mut state, 2);
    moved(&mut state, range(table, 0, 9), first, owner, 2);
    moved(&mut state, range(table, 10, 19), first, owner, 3);
    let merge = |last, takeover| Command::MergeTablets {
        owner,
        tablets: vec![RecoveredTablet { range: range(table, 0, last), takeover: at(takeover) }],
        at: at(4),
    };
    let tablets_after = |mut state: State, command| {
        decide(&mut state, &command);
        grants(&state, table).len()
    };
    assert_eq!(tablets_after(state.clone(), merge(19, 2)), 2);
    for wrong in [merge(19, 3), merge(15, 2), merge(u64::MAX, 2)] {
        assert_eq!(tablets_after(state.clone(), wrong), 3);
    }
    moved(&mut state, range(table, 10, 19), owner, first, 7);
    moved(&mut state, range(table, 10, 19), first, owner, 4);
    assert_eq!(tablets_after(state, merge(19, 2)), 3);
}

planted::caught! {
    mutants::MERGE_LATE => neighbours_merge_unless_one_has_left_and_returned_since_the_check,
}
