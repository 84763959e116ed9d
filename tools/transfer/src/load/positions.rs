//! Keeps a load whose keys are positions from overwriting another file's rows.
//!
//! The first line of every file has the key 1, so equal keys do not mean equal things. Such a load
//! writes only absent keys. That alone would leave half of a refused file in the table. So if the table
//! has objects, the whole input is compared with them first, and the absent rows wait in a temporary
//! file, because a pipe cannot be read twice.
//!
//! # Invariants
//! 1. A load that is refused has written nothing, unless somebody wrote the table meanwhile.

use std::io::{self, BufReader, BufWriter, Read, Seek, Write};

use ramkeep_client::internal::table_usage;
use ramkeep_client::{Error, Object, Table};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::output::escaped;
use ramkeep_command_runtime::{Failure, FailureKind};

use super::chunks::{is_full, read_ahead};
use super::row::Row;
use super::rows::Rows;
use super::spool::{spool_failed, temporary_file};
use crate::StepProgress;

/// The rows that the table has already, and the bytes of their keys and values.
#[derive(Clone, Copy, Default)]
pub(super) struct PresentRows {
    pub(super) rows: usize,
    pub(super) bytes: usize,
}

/// Whether writing the row would change nothing.
pub(super) fn is_stored(row: &Row, found: &Object) -> bool {
    found.value == row.value && found.ttl.is_none() && !found.is_counter
}

/// The failure for a row whose key has other data.
pub(super) fn key_taken(table: &Table, row: &Row) -> Failure {
    FailureKind::Rejected.with_message(format_args!(
        "line {}: the keys are the rows' positions, and table {} has other data under the key {}; \
         if a column or field tells the rows apart, name it with --key; else load into another \
         table, or give --overwrite",
        row.line,
        table.name(),
        escaped(&row.key)
    ))
}

/// Compares the rows with the table. Returns those that are still to be written.
pub(super) async fn absent_rows(
    table: &Table,
    rows: Rows,
    progress: &dyn StepProgress,
) -> Result<(Rows, PresentRows), Failure> {
    let mut present = PresentRows::default();
    if !has_readable_objects(table).await? {
        return Ok((rows, present));
    }
    let mut spool = BufWriter::new(temporary_file());
    let mut absent = 0;
    let mut unreadable = None;
    let mut chunks = read_ahead(rows)?;
    while let Some(chunk) = chunks.recv().await {
        let Ok(chunk) = chunk.map_err(|why| unreadable = Some(why)) else { break };
        let found = table.multi_read(&Vec::from_iter(chunk.iter().map(|row| &row.key))).await;
        let found = found.map_err(|error| operation_failed(table.name(), &error))?;
        for (row, found) in chunk.iter().zip(found) {
            match found {
                None => {
                    write_row(&mut spool, row).map_err(|error| spool_failed(&error))?;
                    absent += 1;
                }
                Some(found) if is_stored(row, &found) => {
                    present.rows += 1;
                    present.bytes += row.size();
                }
                Some(_) => {
                    let failure = key_taken(table, row);
                    // With --overwrite, a file that is also broken would replace only some rows.
                    let next = if is_full(&chunk) { None } else { chunks.recv().await };
                    return Err(next
                        .and_then(Result::err)
                        .into_iter()
                        .fold(failure, Failure::because));
                }
            }
        }
        progress.describe(format!("{} rows compared", present.rows + absent));
    }
    let mut file = spool.into_inner().map_err(|error| spool_failed(error.error()))?;
    file.rewind().map_err(|error| spool_failed(&error))?;
    let mut file = BufReader::new(file);
    let rows = (0..absent)
        .map(move |_| read_row(&mut file).map_err(|error| spool_failed(&error).to_string())?);
    // The error keeps its place, so that the rows before it are stored.
    Ok((Box::new(rows.chain(unreadable.map(Err))), present))
}

async fn has_readable_objects(table: &Table) -> Result<bool, Failure> {
    match table_usage(table).await {
        Ok(usage) => Ok(usage.masters.iter().any(|usage| usage.counts.keys > 0 || !usage.is_exact)),
        Err(Error::Denied) => Ok(false),
        Err(error) => Err(operation_failed(table.name(), &error)),
    }
}

fn write_row(out: &mut impl Write, row: &Row) -> io::Result<()> {
    out.write_all(&row.line.to_le_bytes())?;
    for bytes in [&row.key, &row.value] {
        out.write_all(&bytes.len().to_le_bytes())?;
        out.write_all(bytes)?;
    }
    Ok(())
}

fn read_row(input: &mut impl Read) -> io::Result<Result<Row, String>> {
    let mut line = [0; size_of::<u64>()];
    input.read_exact(&mut line)?;
    let mut read_bytes = || {
        let mut len = [0; size_of::<usize>()];
        input.read_exact(&mut len)?;
        let mut bytes = vec![0; usize::from_le_bytes(len)];
        input.read_exact(&mut bytes).map(|()| bytes)
    };
    Ok(Row::new(read_bytes()?, read_bytes()?, u64::from_le_bytes(line)))
}
