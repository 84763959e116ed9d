//! Detects lookups: replies to clients for which the master appended nothing.

use std::collections::BTreeMap;

use ramkeep_wire::Version;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Items, Op, ResponseItem, Status};
use ramkeep_wire::envelope::{self, Envelope};

/// The unanswered requests of one connection.
#[derive(Debug, Default)]
pub(super) struct WatchedRequests(BTreeMap<(u64, u32), Op>);

impl WatchedRequests {
    /// Records what an envelope asks for.
    pub(super) fn record(&mut self, envelope: &Envelope<'_>) {
        let Ok(mut items) = Items::read(envelope.payload) else {
            return;
        };
        while let Ok(Some(item)) = items.next_item() {
            self.0.insert((envelope.header.correlation, item.id), item.op);
        }
    }

    /// Whether the envelopes in `out` answer a lookup (rule `reads-need-lease`).
    pub(super) fn answers_lookup(&mut self, out: &[u8]) -> bool {
        let mut rest = out;
        let mut answered_lookup = false;
        while let Ok(Some((envelope, len))) = envelope::parse(rest) {
            let mut reader = Reader(envelope.payload);
            while let Ok(Some(item)) = ResponseItem::read(&mut reader) {
                let op = self.0.remove(&(envelope.header.correlation, item.id));
                answered_lookup |= op.is_some_and(|op| was_looked_up(op, &item));
            }
            rest = &rest[len..];
        }
        answered_lookup
    }
}

fn was_looked_up(op: Op, item: &ResponseItem<'_>) -> bool {
    match item.status {
        // It only says that another has the key, or that the key has changed.
        Status::Rejected if matches!(op, Op::Prepare | Op::Commit | Op::Watch) => false,
        Status::Ok => !op.mutates() || (op == Op::Remove && item.version == Version(0)),
        Status::Absent | Status::Rejected | Status::NotACounter | Status::Overflow => true,
        Status::BelowRemoval | Status::NeedsTwoPhases | Status::OutOfBounds => true,
        _ => false,
    }
}
