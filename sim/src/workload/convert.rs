//! Converts invocations to client operations, and formats requests and results for the trace.

use ramkeep_client::{Error, Operation, Outcome as Told, Reject};
use ramkeep_wire::TableId;
use ramkeep_wire::data::RejectRules;

use crate::history::Invocation;

/// The client operation for an invocation.
pub(super) fn operation<'a>(
    table: TableId,
    key: &'a [u8],
    action: &'a Invocation,
) -> Operation<'a> {
    match action {
        Invocation::Read => Operation::Read { table, key },
        Invocation::Write { value, rules } => Operation::Write {
            table,
            key,
            value,
            reject: reject(rules),
        },
        Invocation::Remove { rules } => Operation::Remove {
            table,
            key,
            reject: reject(rules),
        },
        Invocation::Increment { by } => Operation::Increment {
            table,
            key,
            delta: *by,
        },
    }
}

fn reject(rules: &RejectRules) -> Reject {
    match rules {
        rules if rules.exists => Reject::exists(),
        rules if rules.absent => Reject::absent(),
        rules => rules
            .unless_version
            .map_or_else(Reject::never, Reject::unless_version),
    }
}

/// For the trace.
pub(super) fn describe(action: &Invocation) -> String {
    match action {
        Invocation::Write { value, rules } => {
            let shown = String::from_utf8_lossy(&value[..value.len().min(16)]).into_owned();
            format!("write {shown} ({} bytes) {rules:?}", value.len())
        }
        other => format!("{other:?}"),
    }
}

/// For the trace.
pub(super) fn describe_result(result: &Result<Told, Error>) -> String {
    match result {
        Ok(Told::Read(Some(object))) => {
            let value = &object.value[..object.value.len().min(16)];
            format!("{} {}", object.version, String::from_utf8_lossy(value))
        }
        Ok(Told::Page(page)) => format!("a page of {} objects", page.objects.len()),
        Ok(Told::Answer(_)) => "by the coordinator".into(),
        Ok(other) => format!("{other:?}"),
        Err(error) => format!("error: {error}"),
    }
}
