//! `ramkeep load`: puts the rows of a file into a table.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use encoding_rs::Encoding;
use indicatif::{ProgressBar, ProgressStyle};
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use ramkeep_transfer::load::{
    Format, GivenDialect, LoadOptions, LoadTotals, Quotes, ReadOptions, RowLayout, Spaces,
};
use ramkeep_wire::plural;
use serde_json::{Value, json};

use crate::terminal::{Activity, TerminalObserver};

/// The values of a flag, each with its name and its help.
type FlagValues<T> = &'static [(T, &'static str, &'static str)];

const FORMATS: FlagValues<Format> = &[
    (Format::Csv, "csv", "Separated values with a heading"),
    (Format::Tsv, "tsv", "Values separated by tabs, with a heading"),
    (Format::Json, "json", "A JSON array, or JSON values in any layout"),
    (Format::Jsonl, "jsonl", "One JSON value a line, or an export"),
    (Format::Lines, "lines", "Plain lines"),
];
const QUOTES: FlagValues<Quotes> = &[
    (Quotes::Csv, "csv", "Quotes enclose fields, as spreadsheets write them"),
    (Quotes::Text, "text", "Quotes are text like any other"),
];
const SPACES: FlagValues<Spaces> = &[
    (Spaces::Keep, "keep", "They are part of the field"),
    (Spaces::Trim, "trim", "They are dropped, unless they are inside quotes"),
];

/// Load a file's rows into a table.
///
/// A CSV or TSV row becomes an object whose value is JSON (column name to text); a JSON line or a
/// plain line is stored as it is; a JSON array is stored as its elements. An export becomes the
/// objects that it was made from. Files may be packed with gzip.
#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// The file to load; - is standard input
    file: PathBuf,
    /// The table, made if it isn't there
    #[arg(long, short)]
    table: String,
    /// Let rows whose keys are their line numbers or positions overwrite other data [default: such a load fails]
    #[arg(long, env = "RAMKEEP_LOAD_OVERWRITE")]
    overwrite: bool,
    /// Give each object the version in its line of `scan --json` or `export`. For operators. A
    /// repeated load writes only what is missing, and compares the rest
    #[arg(long)]
    keep_versions: bool,
    /// With --keep-versions: make every value of 8 bytes a counter, for the output of a scan that does not
    /// mark counters
    #[arg(long)]
    counters: bool,
    /// Store what is readable of the Redis collections that are torn in an export, instead of
    /// leaving them out and failing
    #[arg(long)]
    salvage: bool,
    /// The format of the file [default: by its extension, also before .gz: .csv, .tsv, .json,
    /// .jsonl or .ndjson, else lines, or csv with --columns]
    #[arg(long, value_parser = one_of(FORMATS))]
    format: Option<Format>,
    /// The names of the columns of a CSV or TSV without a heading. To replace a heading, add
    /// --skip-lines 1
    #[arg(long, value_name = "NAME,...")]
    columns: Option<String>,
    /// The columns or fields that make the key, or :line for the line's number (in a JSON array,
    /// the position) [default: a CSV's first column, else :line]
    #[arg(long, value_name = "COLUMN,...")]
    key: Option<String>,
    /// The encoding of a file without a byte order mark, such as windows-1252 [default: utf-8]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// Leave out the first lines of the file, such as a title above the heading
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip_lines: u64,
    /// What separates a CSV's columns: one character, or tab [default: as in the first line]
    #[arg(long, value_parser = delimiter)]
    delimiter: Option<char>,
    /// What quotes mean in a CSV or TSV [default: csv; in a TSV, as its rows show]
    #[arg(long, value_parser = one_of(QUOTES))]
    quotes: Option<Quotes>,
    /// What happens to spaces around the fields of a CSV or TSV [default: trim if a space follows
    /// each delimiter of the heading, else keep]
    #[arg(long, value_parser = one_of(SPACES))]
    spaces: Option<Spaces>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl LoadArgs {
    pub(crate) async fn run(self, output: Printer) -> Result<(), Failure> {
        let dialect =
            GivenDialect { delimiter: self.delimiter, quotes: self.quotes, spaces: self.spaces };
        let names = self.columns.iter().flat_map(|names| names.split(','));
        let implied = self.columns.as_ref().map(|_| Format::Csv);
        let reading = ReadOptions {
            format: self.format.or_else(|| Format::of(&self.file)).or(implied),
            columns: names.map(|name| name.trim().to_owned()).collect(),
            key: self.key,
            encoding: self.encoding,
            skip_lines: self.skip_lines,
            dialect,
        };
        let options = LoadOptions {
            table: self.table,
            keep_versions: self.keep_versions,
            counters: self.counters,
            salvage: self.salvage,
            overwrite: self.overwrite,
            reading,
        };
        options.check().map_err(Failure::usage)?;
        let (input, bar) = open(&self.file)?;
        let input = Box::new(bar.wrap_read(input));
        let observer = TerminalObserver(output);
        let totals = options.load(input, &self.connect, &observer, Box::new(Activity(bar))).await?;
        // All but the torn collections is stored, so the totals are printed before that failure.
        report(output, &options, &totals)?;
        totals.check_complete()
    }
}

fn one_of<T: Copy + Send + Sync>(values: FlagValues<T>) -> impl TypedValueParser<Value = T> {
    let names = values.iter().map(|(_, name, help)| PossibleValue::new(name).help(help));
    PossibleValuesParser::new(names).map(|given| {
        values.iter().find(|(_, name, _)| *name == given).expect("the parser has checked it").0
    })
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("write a name such as windows-1252, iso-8859-2, macintosh, shift_jis or utf-16le")
}

fn delimiter(text: &str) -> Result<char, &'static str> {
    match text {
        "tab" | "\\t" => Ok('\t'),
        _ => text.parse().map_err(|_| "write one character, or tab"),
    }
}

/// Opens a file (`-` is standard input), and makes a progress bar of its length.
fn open(path: &Path) -> Result<(Box<dyn Read + Send>, ProgressBar), Failure> {
    let style = ProgressStyle::with_template("{bar:40} {bytes}/{total_bytes} {msg} {eta}");
    let bar = ProgressBar::no_length().with_style(style.expect("a constant template"));
    if path.as_os_str() == "-" {
        return Ok((Box::new(io::stdin()), bar));
    }
    let cannot = |error| Failure::new(format_args!("cannot read {}: {error}", path.display()));
    // `load` takes no directory. The manifest makes it say how to bring in that of Redis.
    let manifest = path.join("appendonly.aof.manifest");
    let path = if manifest.is_file() { &manifest } else { path };
    let file = File::open(path).map_err(cannot)?;
    bar.set_length(file.metadata().map_err(cannot)?.len());
    Ok((Box::new(file), bar))
}

fn report(output: Printer, options: &LoadOptions, totals: &LoadTotals) -> Result<(), Failure> {
    let table = &options.table;
    let LoadTotals { rows, bytes, replaced, expired, .. } = *totals;
    let seconds = totals.elapsed.as_secs_f64();
    let rate = rows as f64 / seconds.max(1e-9);
    let columns = match &totals.layout {
        RowLayout::Columns { names, .. } => &names[..],
        RowLayout::Json | RowLayout::PlainLines => &[],
    };
    let mut json = json!({
        "table": table,
        "columns": columns,
        "plain_lines": totals.layout == RowLayout::PlainLines,
        "rows": rows,
        "replaced": replaced,
        "overwritten": totals.overwritten,
        "already_there": totals.present,
        "expired": expired,
        "bytes": bytes,
        "seconds": seconds,
        "rows_per_s": (rate * 10.0).round() / 10.0,
    });
    let mut counts = if options.keep_versions {
        json["restored"] = totals.restored().into();
        totals.versioned_counts()
    } else {
        json["stored"] = totals.stored().into();
        json["short_rows"] = totals.short_rows.into();
        totals.plain_counts()
    };
    if expired > 0 {
        counts += &format!(", {expired} expired");
    }
    let text = format!(
        "{}, {} into {table} in {seconds:.2} s: {rate:.0} rows/s; {counts}",
        plural::count(rows, "row"),
        plural::count(bytes, "byte")
    );
    let lines = Vec::from_iter(layout_text(&totals.layout).into_iter().chain([text]));
    Ok(output.line(lines.join("\n"), &json)?)
}

/// What the load has assumed, so that the user sees a row that was taken as a heading.
fn layout_text(layout: &RowLayout) -> Option<String> {
    match layout {
        RowLayout::Json => None,
        RowLayout::PlainLines => Some("no columns: the rows are plain lines".to_owned()),
        RowLayout::Columns { names, .. } if names.is_empty() => {
            Some("no columns: the file is empty".to_owned())
        }
        RowLayout::Columns { names, heading_line } => {
            let source = heading_line.map_or("--columns".to_owned(), |line| format!("line {line}"));
            let names = Vec::from_iter(names.iter().map(|name| Value::from(&**name).to_string()));
            Some(format!("columns from {source}: {}", names.join(", ")))
        }
    }
}
