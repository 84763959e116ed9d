//! The reads of transactions wait behind the commits while a popular key is written.

use ramkeep_wire::transaction::{Priority, UseMode, Watch};

use super::*;
use crate::encoded::EncodedOperation;
use crate::session::pacing::{MAX_OVERTAKING, MAX_UNANSWERED, PACED_FOR};

impl Bench {
    /// Begins a transaction's read at server 1, and returns its encoded [`Watch`].
    fn start_watch(&mut self, ticket: u64, age_micros: u64, mode: UseMode) -> Vec<u8> {
        self.start_watch_of(0, ticket, age_micros, mode)
    }

    fn start_watch_of(
        &mut self,
        nth_key: usize,
        ticket: u64,
        age_micros: u64,
        mode: UseMode,
    ) -> Vec<u8> {
        let priority = Priority { ticket, age: Duration::from_micros(age_micros) };
        let mut value = Vec::new();
        Watch { priority, mode, ..Watch::default() }.write(&mut value);
        let read = EncodedOperation {
            op: Op::Watch,
            table: TABLE,
            key: key(false, nth_key).into(),
            value,
        };
        let call = self.session.open();
        self.session.begin(self.now, call, &read, self.now + Duration::from_secs(10)).unwrap();
        self.drain();
        read.value
    }

    fn start_first_reads(&mut self, count: usize) {
        (0..count).for_each(|_| drop(self.start_watch(0, 0, UseMode::default())));
    }
}

/// A session whose server 1 owes as many reads as pacing allows, and those reads.
fn paced() -> (Bench, Vec<Seen>) {
    let mut bench = Bench::new();
    bench.start_watch(7, 0, UseMode::Shared);
    bench.start_first_reads(MAX_UNANSWERED - 1);
    let sent = bench.sent();
    assert_eq!(sent.len(), MAX_UNANSWERED);
    (bench, sent)
}

#[test]
fn the_oldest_transaction_reads_first_when_an_answer_makes_room() {
    let (mut bench, sent) = paced();
    let [young, old] = [1, 500].map(|age| bench.start_watch(0, age, UseMode::default()));
    assert_eq!(bench.sent(), []);
    for (answered, next) in sent.iter().zip([old, young]) {
        bench.respond(ONE, &[answer(answered.id, Status::Ok, 1, b"value")]);
        assert_eq!(Vec::from_iter(bench.sent().into_iter().map(|seen| seen.value)), [next]);
    }
}

#[test]
fn reads_of_other_keys_pass_a_held_read_but_not_for_ever() {
    let (mut bench, _) = paced();
    let held = bench.start_watch(0, 1, UseMode::default());
    for _ in 0..MAX_OVERTAKING {
        bench.start_watch_of(1, 0, 0, UseMode::default());
    }
    let sent = bench.sent();
    assert_eq!(sent.len(), MAX_OVERTAKING + 1);
    assert!(sent.iter().any(|seen| seen.value == held));
}

#[test]
fn no_read_is_held_unless_readers_have_just_had_conflicts() {
    let mut bench = Bench::new();
    bench.start_watch(7, 0, UseMode::Shared);
    bench.now = bench.now + PACED_FOR;
    bench.start_watch(8, 0, UseMode::Exclusive);
    bench.sent();
    bench.start_first_reads(2 * MAX_UNANSWERED);
    assert_eq!(bench.sent().len(), 2 * MAX_UNANSWERED);
}

#[test]
fn held_reads_leave_on_a_new_connection() {
    let (mut bench, _) = paced();
    let held = bench.start_watch(0, 900, UseMode::default());
    bench.break_link(Target::Server(ONE));
    bench.pass(Duration::from_millis(500));
    assert!(bench.sent().iter().any(|seen| seen.value == held));
}
