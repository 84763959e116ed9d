//! The `tracing` spans of calls. A span contains no keys and no values. A disabled span costs no lookup of a
//! table's name.

use ramkeep_wire::TableId;
use tracing::field::Empty;
use tracing::{Span, debug_span};

use super::shard::Shard;
use crate::transaction::Prepares;
use crate::{AnyOperation, Error};

/// The span of a call with `count` operations.
#[inline]
pub(super) fn operation_span<'o>(first: impl Fn() -> AnyOperation<'o>, count: usize) -> Span {
    debug_span!(
        target: "ramkeep_client",
        "operation",
        op = ?first().item(&mut [0; 8]).op,
        table = first().item(&mut [0; 8]).table.0,
        count,
        table_name = Empty,
        outcome = Empty,
    )
}

pub(super) fn commit_span(prepares: &Prepares) -> Span {
    debug_span!(
        target: "ramkeep_client",
        "commit",
        count = prepares.keys.len(),
        table_name = Empty,
        outcome = Empty,
    )
}

pub(super) fn tables_of(prepares: &Prepares) -> Vec<TableId> {
    prepares.keys.chunk_by(|key, next| key.table == next.table).map(|keys| keys[0].table).collect()
}

pub(super) fn request_span() -> Span {
    debug_span!(target: "ramkeep_client", "coordinator_request", outcome = Empty)
}

/// Records how a call has ended, in its span and in the counters. The table's name is recorded only now,
/// because a new table may be missing from the map when the call begins.
#[inline]
pub(super) fn record_end(
    shard: &Shard,
    span: &Span,
    tables: impl FnOnce() -> Vec<TableId>,
    error: Option<&Error>,
) {
    if let Some(error) = error {
        shard.count_timeout(error);
    }
    if !span.is_disabled() {
        let names =
            Vec::from_iter(tables().into_iter().filter_map(|table| shard.table_name(table)));
        span.record("table_name", names.join(","));
        span.record("outcome", error.map_or_else(|| "Ok".to_owned(), variant_name));
    }
}

/// The name of an error without its fields, so that outcomes can be grouped.
fn variant_name(error: &Error) -> String {
    format!("{error:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}
