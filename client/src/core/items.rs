//! From an operation to its wire item.

use ramkeep_wire::RpcId;
use ramkeep_wire::data::{Attributes, Item, Op};

use crate::operations::AnyOperation;
use crate::types::{NewObject, NewValue, Operation, Reject};

/// The wire item of an operation, still without ids. `buffer` holds the bytes of a number.
#[inline]
pub(super) fn item<'a>(operation: AnyOperation<'a>, buffer: &'a mut [u8; 8]) -> Item<'a> {
    match operation {
        AnyOperation::Basic(operation) => basic(operation, buffer),
        other => derived(other, buffer),
    }
}

/// The item of a basic operation, changed to that of `operation`.
#[inline(never)]
fn derived<'a>(operation: AnyOperation<'a>, buffer: &'a mut [u8; 8]) -> Item<'a> {
    let put = |table, key, value, ttl, reject| Operation::Put {
        table,
        key,
        object: NewObject { value, ttl },
        reject,
    };
    match operation {
        AnyOperation::Basic(operation) => basic(operation, buffer),
        AnyOperation::ReadLater { table, key, .. } => basic(Operation::Read { table, key }, buffer),
        AnyOperation::IncrementFor {
            table,
            key,
            delta,
            ttl,
        } => {
            let mut item = basic(Operation::Increment { table, key, delta }, buffer);
            item.attributes.ttl = Some(ttl);
            item
        }
        AnyOperation::PutKeepingTtl {
            table,
            key,
            value,
            reject,
        } => Item {
            op: Op::WriteKeepingTtl,
            ..basic(put(table, key, value, None, reject), buffer)
        },
        AnyOperation::Touch { table, key, ttl } => {
            let (op, ttl) = (Op::Touch, Some(ttl));
            let expire = basic(Operation::Expire { table, key, ttl }, buffer);
            Item { op, ..expire }
        }
        AnyOperation::ExpireWith {
            table,
            key,
            ttl,
            reject,
        } => Item {
            rules: reject.0,
            ..basic(Operation::Expire { table, key, ttl }, buffer)
        },
        // The fields are those that `Item::restored` reads.
        AnyOperation::Restore { table, key, object } => {
            let version = Reject::unless_version(object.version);
            let put = put(table, key, object.value, object.deadline, version);
            Item {
                op: Op::Restore,
                ..basic(put, buffer)
            }
        }
    }
}

#[inline]
fn basic<'a>(operation: Operation<'a>, buffer: &'a mut [u8; 8]) -> Item<'a> {
    let never = Reject::never();
    let mut attributes = Attributes::NONE;
    let (op, table, key, value, reject): (_, _, &[u8], &[u8], _) = match operation {
        Operation::Read { table, key } => (Op::Read, table, key, &[], never),
        Operation::Write {
            table,
            key,
            value,
            reject,
        } => (Op::Write, table, key, value, reject),
        Operation::Remove { table, key, reject } => (Op::Remove, table, key, &[], reject),
        Operation::Increment { table, key, delta } => {
            *buffer = delta.to_le_bytes();
            (Op::Increment, table, key, &buffer[..], never)
        }
        // The cursor is encoded later, when the server is known.
        Operation::Scan { table, .. } => (Op::Scan, table, &[], &[], never),
        Operation::Put {
            table,
            key,
            object,
            reject,
        } => {
            attributes.ttl = object.ttl;
            let value = match object.value {
                NewValue::Bytes(bytes) => bytes,
                NewValue::Counter(number) => {
                    (*buffer, attributes.counter) = (number.to_le_bytes(), true);
                    &buffer[..]
                }
            };
            (Op::Write, table, key, value, reject)
        }
        Operation::Expire { table, key, ttl } => {
            attributes.ttl = ttl;
            (Op::Expire, table, key, &[], never)
        }
    };
    Item {
        op,
        id: 0,
        table,
        rpc: RpcId(0),
        rules: reject.0,
        key,
        value,
        attributes,
    }
}
