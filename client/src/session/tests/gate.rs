//! Operations that need a cluster version.

use ramkeep_wire::ProtocolVersion;

use super::*;
use crate::operations::{AnyOperation, RestoredObject};
use crate::types::NewValue;

const TTL: Duration = Duration::from_secs(1);

impl Bench {
    fn start_any(&mut self, operation: AnyOperation<'_>) -> OpId {
        let call = self.session.open(true);
        let deadline = self.now + 10 * TTL;
        let op = self.session.begin_any(self.now, call, operation, deadline);
        let op = op.unwrap();
        self.calls.insert(op, call);
        self.drain();
        op
    }
}

fn newer(key: &[u8]) -> [AnyOperation<'_>; 4] {
    let table = TABLE;
    let ttl = TTL;
    let value = NewValue::Bytes(b"v");
    let reject = Reject::never();
    let delta = 1;
    let object = RestoredObject::new(value, Version(1));
    [
        AnyOperation::IncrementFor { table, key, delta, ttl },
        AnyOperation::PutKeepingTtl { table, key, value, reject },
        AnyOperation::Touch { table, key, ttl },
        AnyOperation::Restore { table, key, object },
    ]
}

#[test]
fn a_cluster_of_version_12_gets_no_newer_item_and_all_others() {
    let mut bench = Bench::new();
    let key = key(false, 0);
    for operation in newer(&key) {
        let op = bench.start_any(operation);
        let table = TABLE;
        let key = &key[..];
        let ttl = Some(TTL);
        let reject = Reject::unless_version(Version(1));
        let other = bench.start_any(AnyOperation::ExpireWith { table, key, ttl, reject });
        assert_eq!(bench.items.len(), 1);
        assert_eq!(bench.respond_to_last(Status::Ok, 2, b"").op, Op::Expire);
        assert_eq!(bench.result(other), Some(Ok(Outcome::TtlSet(Some(Version(2))))));
        assert_eq!(bench.result(op), None);
        bench.answer(Answer::Map(None));
        let error = bench.result(op).unwrap().unwrap_err();
        assert!(matches!(error, Error::NeedsUpgrade { .. }), "{error}");
        assert!(error.to_string().contains("ramkeep upgrade finish"));
        assert!(bench.sent().is_empty() && bench.asked().is_empty());
    }
}

#[test]
fn a_client_learns_of_the_raise_with_one_request_and_then_asks_no_more() {
    let mut bench = Bench::new();
    let key = key(false, 0);
    let [first, others @ ..] = newer(&key);
    bench.start_any(first);
    assert!(bench.sent().is_empty());
    let ballot = Ballot { round: 1, peer: PeerId(1) };
    let raised = Response::new(ballot, Answer::ClusterVersion(ProtocolVersion::V13));
    let kind = Kind::CoordinatorResponse;
    bench.receive(Target::Coordinator(0), kind, 0, &postcards::encode(&raised));
    bench.answer(Answer::Map(None));
    for operation in others {
        bench.start_any(operation);
    }
    let sent: Vec<Op> = bench.sent().iter().map(|seen| seen.op).collect();
    assert_eq!(sent, [Op::Increment, Op::WriteKeepingTtl, Op::Touch, Op::Restore]);
    assert!(bench.asked().is_empty());
}

#[test]
fn an_operation_that_waits_for_the_version_in_vain_was_not_applied() {
    let mut bench = Bench::new();
    let key = key(false, 0);
    let op = bench.start_any(newer(&key)[0]);
    bench.pass(10 * TTL);
    assert!(bench.result(op).unwrap().unwrap_err().is_safe_to_repeat());
    assert!(bench.sent().is_empty());
}
