//! Decodes what reads return, and reads keys back for the verdict.

use ramkeep_client::{Client, Object, Table};
use ramkeep_command_runtime::Failure;

use super::record::ReadValue;
use super::state::{BATCH, KeyGroup, Pace, WorkloadState};
use super::verdict::{AllowedLoss, LossVerdict};
use crate::harness::counts::Finding;
use crate::harness::down::Down;
use crate::harness::values::{key, sequence_of};

/// Decodes the result of reading an object.
pub(super) fn object(shared: &WorkloadState, number: u64, found: Option<&Object>) -> ReadValue {
    match found {
        None => ReadValue::Absent,
        Some(object) => match sequence_of(shared.spread.table(number), number, &object.value) {
            Some(sequence) => ReadValue::Written(sequence, object.version),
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

/// Reads back every served key. After a flood it also writes each again.
pub(crate) async fn read_back(
    client: &Client,
    shared: &WorkloadState,
    down: &Down,
    may: &AllowedLoss,
) -> Result<LossVerdict, Failure> {
    let hasher = client.key_hasher();
    let tables = shared.spread.open(client, &shared.data).await?;
    let mut verdict = LossVerdict::default();
    for group in &shared.groups {
        let mut numbers = group.keys.clone();
        numbers.retain(|number| {
            let table = shared.spread.table(*number);
            !down.has(&hasher, table, &key(*number))
        });
        verdict.objects += numbers.len();
        for (table_index, batch) in shared.spread.parts(&numbers, BATCH) {
            let table = &tables[table_index];
            verify_objects(shared, group, table, batch, may, &mut verdict).await;
            if shared.data.pace == Pace::Flood {
                let items = Vec::from_iter(batch.iter().map(|it| (key(*it), b"again".to_vec())));
                for (number, next) in batch.iter().zip(table.multi_write(&items).await) {
                    verdict.add_rewrite(&shared.record(*number), next?);
                }
            }
        }
        for (name, record) in &group.counters {
            if down.has(&hasher, shared.table(), name) {
                continue;
            }
            let found = tables[0].read(name).await?;
            verdict.add(group, name, &mut record.lock(), counter(found.as_ref()), may);
        }
    }
    Ok(verdict)
}

/// Checks objects of one table that are not being written.
pub(super) async fn verify_objects(
    shared: &WorkloadState,
    group: &KeyGroup,
    table: &Table,
    numbers: &[u64],
    may: &AllowedLoss,
    verdict: &mut LossVerdict,
) {
    let keys: Vec<String> = numbers.iter().map(|number| key(*number)).collect();
    let found = match table.multi_read(&keys).await {
        Ok(found) => found,
        Err(error) => return group.counts.find(Finding::Failed, error),
    };
    for (number, found) in numbers.iter().zip(found) {
        let found = object(shared, *number, found.as_ref());
        verdict.add(group, &key(*number), &mut shared.record(*number), found, may);
    }
}
