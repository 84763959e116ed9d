//! `ramkeep scan` and `find`: the objects of a table, all or a range of them.

use std::ffi::OsString;
use std::io::{BufWriter, Write};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use ramkeep_client::{Error, Object, Range, Scan, Table};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::output::{StandardOutput, shown, value_text};
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use ramkeep_transfer::object_lines::{OUTPUT_BUFFER, ObjectLines};
use ramkeep_wire::indexes::prefix_end;

use super::index::is_number;
use super::resp::warn_of_front_format;

#[derive(Clone, Debug, Args)]
pub(crate) struct ScanArgs {
    /// The table's name
    table: String,
    #[command(flatten)]
    filter: ScanFilter,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Default, Args)]
struct ScanFilter {
    /// Only keys that begin with this; unless the table is ordered, all its keys are still read
    #[arg(long)]
    prefix: Option<OsString>,
    #[command(flatten)]
    range: RangeFlags,
}

#[derive(Clone, Debug, Default, Args)]
struct RangeFlags {
    /// Begin at this key of an ordered table, or at this value of an index
    #[arg(long, allow_hyphen_values = true, env = "RAMKEEP_RANGE_FROM")]
    from: Option<OsString>,
    /// End before this key or value
    #[arg(long, allow_hyphen_values = true, env = "RAMKEEP_RANGE_TO")]
    to: Option<OsString>,
    /// Show the highest first
    #[arg(long)]
    reverse: bool,
    /// Stop after this many objects
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct FindArgs {
    /// The table's name
    table: String,
    /// The index's name
    index: String,
    /// The field's value [default: any]
    #[arg(allow_negative_numbers = true, conflicts_with_all = ["from", "to"])]
    value: Option<OsString>,
    #[command(flatten)]
    range: RangeFlags,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The objects that a command shows.
enum Objects {
    /// A scan, with a key prefix and a limit on the number of objects.
    Unordered(Box<Scan>, Vec<u8>, Option<u64>),
    Ordered(Box<Range>),
}

/// Prints objects: `key<TAB>value` a line, or as JSON.
pub(crate) async fn scan(args: &ScanArgs, output: Printer) -> Result<(), Failure> {
    let table = args.connect.table(&args.table).await?;
    let ScanFilter { prefix, range } = &args.filter;
    let prefix = prefix.as_deref().unwrap_or_default().as_bytes();
    let needs_order = range.from.is_some() || range.to.is_some() || range.reverse;
    let is_ordered =
        needs_order || args.connect.explain(&args.table, table.is_ordered().await).await?;
    let objects = if is_ordered {
        range.apply(table.range(range.within(prefix)))
    } else {
        Objects::Unordered(Box::new(table.scan()), prefix.to_vec(), range.limit)
    };
    print(&table, objects, output).await
}

/// Prints objects as `scan` does, in the order of an index.
pub(crate) async fn find(args: &FindArgs, output: Printer) -> Result<(), Failure> {
    let table = args.connect.table(&args.table).await?;
    let bounds = args.range.from.iter().chain(&args.range.to);
    if let Some(text) = bounds.map(|bound| bound.to_string_lossy()).find(|text| !is_number(text)) {
        let all = args.connect.explain(&args.table, table.indexes().await).await?;
        if all.iter().any(|index| index.name == args.index && index.is_numeric) {
            output.warn(
                "not_a_number",
                &format!("{text:?} is no number, so only non-numeric values are searched"),
            );
        }
    }
    let found = match &args.value {
        _ if args.index.is_empty() => return Err(Error::IndexNotFound.into()),
        Some(value) => table.find(&args.index, value.as_bytes()),
        None => table.find_range(&args.index, args.range.within(b"")),
    };
    print(&table, args.range.apply(found), output).await
}

impl RangeFlags {
    /// The bounds, narrowed to what begins with `prefix`.
    fn within(&self, prefix: &[u8]) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        let bytes = |bound: &Option<OsString>| bound.as_ref().map(|text| text.as_bytes().to_vec());
        let first = bytes(&self.from).max((!prefix.is_empty()).then(|| prefix.to_vec()));
        let above = prefix_end(prefix);
        let end = bytes(&self.to).into_iter().chain(above).min();
        (
            first.map_or(Bound::Unbounded, Bound::Included),
            end.map_or(Bound::Unbounded, Bound::Excluded),
        )
    }

    fn apply(&self, range: Range) -> Objects {
        let range = if self.reverse { range.reverse() } else { range };
        Objects::Ordered(Box::new(self.limit.into_iter().fold(range, Range::limit)))
    }
}

async fn print(table: &Table, objects: Objects, output: Printer) -> Result<(), Failure> {
    let mut out = BufWriter::with_capacity(OUTPUT_BUFFER, StandardOutput::lock());
    let mut lines = ObjectLines::default();
    let write = |key: &[u8], object: &Object| {
        warn_of_front_format(output, key, object);
        if output.is_json() {
            return Ok(lines.write(&mut out, key, object, None)?);
        }
        let line = [&shown(key)[..], b"\t", &shown(&value_text(object)), b"\n"].concat();
        Ok(out.write_all(&line)?)
    };
    each(table, objects, write).await?;
    Ok(out.flush()?)
}

/// Calls `visit` with the objects.
async fn each(
    table: &Table,
    mut objects: Objects,
    mut visit: impl FnMut(&[u8], &Object) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut count = 0;
    loop {
        let (next, prefix) = match &mut objects {
            Objects::Unordered(.., limit) if *limit == Some(count) => return Ok(()),
            Objects::Unordered(scan, prefix, _) => (scan.next().await, &prefix[..]),
            Objects::Ordered(range) => (range.next().await, &[][..]),
        };
        match next.transpose().map_err(|error| operation_failed(table.name(), &error))? {
            Some((key, object)) if key.starts_with(prefix) => visit(&key, &object)?,
            Some(_) => continue,
            None => return Ok(()),
        }
        count += 1;
    }
}
