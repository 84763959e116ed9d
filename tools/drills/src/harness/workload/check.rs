//! Checks reads during the workload, and all keys at its end.

use super::access::ClusterAccess;
use super::state::{BATCH, KeyGroup, WorkloadState};
use crate::harness::counts::Finding;
use crate::harness::down::Down;
use super::record::{ReadValue, ReadVerdict, TrackedObject};
use crate::harness::values::{key, sequence_of};
use ramkeep_client::{Object, Table};
use ramkeep_command_runtime::Failure;

/// Decodes the result of reading an object.
pub(super) fn object(shared: &WorkloadState, number: u64, found: Option<&Object>) -> ReadValue {
    match found {
        None => ReadValue::Absent,
        Some(object) => match sequence_of(shared.spread.table(number), number, &object.value) {
            Some(sequence) => ReadValue::Written(sequence),
            None => ReadValue::Foreign,
        },
    }
}

/// Decodes the result of reading a counter.
pub(super) fn counter(found: Option<&Object>) -> ReadValue {
    let Some(object) = found else {
        return ReadValue::Sum(0);
    };
    let bytes = object.value.as_ref().try_into();
    bytes.map_or(ReadValue::Foreign, |bytes| ReadValue::Sum(u64::from_le_bytes(bytes)))
}

/// Verifies a read that began when the record's floor was `floor`. A stale value counts as
/// `if_old`.
pub(super) fn verify(
    group: &KeyGroup,
    record: &TrackedObject,
    floor: u64,
    name: &str,
    found: ReadValue,
    if_old: Finding,
) {
    let finding = match record.verify(floor, found) {
        ReadVerdict::Fine => return,
        ReadVerdict::Stale => if_old,
        ReadVerdict::Wrong => Finding::Wrong,
    };
    let attempted = record.attempted();
    let what = format_args!("{name}: {found}, not {floor} to {attempted}");
    group.counts.find(finding, what);
}

/// Reads back every served key and counts lost writes. Returns the number of objects read.
pub(crate) async fn read_back(
    access: &ClusterAccess,
    shared: &WorkloadState,
    down: &Down,
) -> Result<usize, Failure> {
    let client = access.connect().await?;
    let hasher = client.key_hasher();
    let tables = shared.spread.open(&client, &shared.data).await?;
    let mut read = 0;
    for group in &shared.groups {
        let mut numbers = group.keys.clone();
        numbers.retain(|number| {
            let table = shared.spread.table(*number);
            !down.has(&hasher, table, &key(*number))
        });
        read += numbers.len();
        for (table_index, batch) in shared.spread.parts(&numbers, BATCH) {
            verify_objects(shared, group, &tables[table_index], batch).await;
        }
        for (name, record) in &group.counters {
            if down.has(&hasher, shared.table(), name) {
                continue;
            }
            let found = tables[0].read(name).await?;
            verify_idle_key(group, record, name, counter(found.as_ref()));
        }
    }
    Ok(read)
}

/// Checks objects of one table that are not being written.
pub(super) async fn verify_objects(
    shared: &WorkloadState,
    group: &KeyGroup,
    table: &Table,
    numbers: &[u64],
) {
    let keys: Vec<String> = numbers.iter().map(|number| key(*number)).collect();
    let found = match table.multi_read(&keys).await {
        Ok(found) => found,
        Err(error) => return group.counts.find(Finding::Failed, error),
    };
    for (number, found) in numbers.iter().zip(found) {
        let found = object(shared, *number, found.as_ref());
        let record = &shared.records[*number as usize].0;
        verify_idle_key(group, record, &key(*number), found);
    }
}

/// Checks that an idle key has its last acknowledged write, or a later attempted write.
fn verify_idle_key(group: &KeyGroup, record: &TrackedObject, name: &str, found: ReadValue) {
    let floor = record.acknowledged();
    verify(group, record, floor, name, found, Finding::Lost);
}
