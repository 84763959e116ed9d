//! The heading and the rows of a CSV or TSV file.
//!
//! # Invariants
//! 1. Columns have distinct names, and each row has one field for each column. A row that omits its
//!    last columns gets empty fields, unless it may be cut off or have another delimiter.
//! 2. A flag overrides detection, and suppresses the related ambiguity warning.
//! 3. If the names of the columns are given, no line is taken as a heading.

use std::collections::{BTreeSet, VecDeque};

use ramkeep_wire::plural;

use super::ambiguities::Ambiguities;
use super::heading::{
    DELIMITERS, SKIP_HINT, check_numbers, check_title, delimiter_of, is_totals, repeats_heading,
    spaces_of,
};
use super::record::{Dialect, Field, Quotes, Spaces, SplitRecord};
use super::text::TextLines;
use super::tsv;

/// Number of rows that are compared with the heading before any is stored.
const FIRST_ROWS: usize = 20;

/// Overrides of the detected CSV dialect.
#[derive(Clone, Copy, Debug, Default)]
pub struct GivenDialect {
    pub delimiter: Option<char>,
    pub quotes: Option<Quotes>,
    pub spaces: Option<Spaces>,
}

/// A CSV or TSV file whose heading has been read.
pub(super) struct CsvFile {
    lines: TextLines,
    given: GivenDialect,
    dialect: Dialect,
    /// Whether the meaning of quotes in a TSV file is still to be detected.
    quotes_undecided: bool,
    /// The given names, or those in the heading; none if the file is empty.
    pub(super) columns: Vec<String>,
    /// The line on which the heading begins, if the file has one.
    pub(super) heading_line: Option<u64>,
    /// The first rows, which are read with the heading.
    first: VecDeque<Result<SplitRecord, String>>,
    /// Number of rows read.
    rows: usize,
    /// The line of the latest row, if that looks like totals.
    totals: Option<u64>,
    ambiguities: Ambiguities,
}

impl CsvFile {
    /// Reads the heading, unless there are `columns`. Detects the parts of the dialect that `given`
    /// does not set.
    pub(super) fn open(
        lines: TextLines,
        columns: Vec<String>,
        given: GivenDialect,
        is_tsv: bool,
        ambiguities: Ambiguities,
    ) -> Result<Self, String> {
        let mut file = Self {
            lines,
            given,
            dialect: Dialect {
                delimiter: ',',
                quotes: given.quotes.unwrap_or(Quotes::Csv),
                spaces: given.spaces.unwrap_or(Spaces::Keep),
            },
            quotes_undecided: false,
            columns,
            heading_line: None,
            first: VecDeque::new(),
            rows: 0,
            totals: None,
            ambiguities,
        };
        if !file.columns.is_empty() {
            file.detect_dialect(is_tsv)?;
        } else if let Some(heading) = file.heading(is_tsv)? {
            file.heading_line = Some(heading.line);
            // Blank cells on the right are a spreadsheet's padding, not columns.
            let names = heading.fields[..heading.width()].iter();
            file.columns = names.map(|name| name.text.clone()).collect();
            file.check_names(&heading)?;
            file.read_first_rows(&heading)?;
        }
        Ok(file)
    }

    /// The next row that is not blank, with the line on which it begins.
    pub(super) fn record(&mut self) -> Result<Option<(u64, Vec<String>)>, String> {
        let record = match self.first.pop_front() {
            Some(record) => Some(record?),
            None => self.row()?,
        };
        Ok(record.map(|record| {
            let fields = record.fields.into_iter().take(self.columns.len());
            (record.line, fields.map(|field| field.text).collect())
        }))
    }

    /// The first record that is not blank.
    fn heading(&mut self, is_tsv: bool) -> Result<Option<SplitRecord>, String> {
        while self.detect_dialect(is_tsv)? {
            let shown = spaces_of(&mut self.lines, self.dialect)?;
            self.dialect.spaces = self.given.spaces.unwrap_or(shown);
            if let Some(record) = self.split()?.filter(|record| record.width() > 0) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    /// Detects the delimiter from the next line that has text. Returns whether there is such a line.
    fn detect_dialect(&mut self, is_tsv: bool) -> Result<bool, String> {
        while let Some(line) = self.lines.peek(0)? {
            // Excel's way to name the delimiter.
            if let Some(Ok(named)) = line.text()?.strip_prefix("sep=").map(str::parse) {
                self.given.delimiter.get_or_insert(named);
            } else if !line.bytes.trim_ascii().is_empty() {
                let found = match self.given.delimiter {
                    // A row of one column shows no delimiter, whatever characters it has.
                    None if self.columns.len() == 1 => is_tsv.then_some('\t'),
                    None if is_tsv => {
                        Some(tsv::delimiter(&mut self.lines, self.dialect, &self.ambiguities)?)
                    }
                    None => delimiter_of(line)?,
                    given => given,
                };
                self.dialect.delimiter = found.unwrap_or(',');
                self.quotes_undecided =
                    is_tsv && self.dialect.delimiter == '\t' && self.given.quotes.is_none();
                return Ok(true);
            }
            self.lines.consume(1);
        }
        Ok(false)
    }

    fn check_names(&self, heading: &SplitRecord) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        if let Some(name) = self.columns.iter().find(|name| !seen.insert(*name)) {
            return Err(format!(
                "line {}: two columns are named {name:?}; give each its own name with --columns, and \
                 add --skip-lines {} unless this line is a row; {SKIP_HINT}",
                heading.line,
                heading.line + heading.lines as u64 - 1
            ));
        }
        let has_space = |name: &Field| !name.is_quoted && name.text.trim_matches(' ') != name.text;
        if self.given.spaces.is_none() && heading.fields[..seen.len()].iter().any(has_space) {
            self.record_spaces(heading.line, "a space around the name of a column");
        }
        Ok(())
    }

    fn read_first_rows(&mut self, heading: &SplitRecord) -> Result<(), String> {
        let mut rows = Vec::new();
        let mut error = None;
        while rows.len() < FIRST_ROWS
            && let Some(row) = self.row().map_err(|why| error = Some(why)).ok().flatten()
        {
            rows.push(row);
        }
        if self.columns.len() == 1 {
            if self.given.delimiter.is_none() && self.dialect.delimiter == ',' {
                check_title(heading, &rows, &self.ambiguities)?;
            }
            // The rows before the error may be further lines of a title.
            if let Some(why) = error.take() {
                let is_explained = why.contains("--skip-lines") || why.contains("--encoding");
                return Err(if is_explained { why } else { format!("{why}; {SKIP_HINT}") });
            }
        }
        check_numbers(heading, &rows, &self.ambiguities);
        // The error keeps its place, so that the rows before it are stored.
        self.first = rows.into_iter().map(Ok).chain(error.map(Err)).collect();
        Ok(())
    }

    /// The next record that is not blank. It has a field for each column.
    fn row(&mut self) -> Result<Option<SplitRecord>, String> {
        while let Some(mut record) = self.split()? {
            if record.width() == 0 {
                continue;
            }
            if record.width() > self.columns.len() {
                return Err(self.too_many_fields(&record));
            }
            if record.is_short(self.columns.len()) {
                self.check_short_row(&record)?;
                self.ambiguities.record_short_row(record.line);
                record.fields.resize_with(self.columns.len(), Field::default);
            }
            let may_be_padded = self.given.spaces.is_none() && self.dialect.delimiter != '\t';
            if may_be_padded && record.fields[1..].iter().any(Field::is_padded) {
                self.record_spaces(record.line, "a space after the delimiter");
            }
            if repeats_heading(&record, &self.columns) {
                let what = "this row has the names of the columns, and is stored; if it is a heading, \
                            remove it";
                self.ambiguities.record("repeated_heading", record.line, what);
            }
            self.rows += 1;
            // Each row overwrites this, because sums stand only in the last row.
            self.totals = is_totals(&record).then_some(record.line);
            return Ok(Some(record));
        }
        if let Some(line) = self.totals {
            let what = "the last row looks like totals, and is stored; if it is no data, remove it";
            self.ambiguities.record("totals", line, what);
        }
        Ok(None)
    }

    /// Takes the next record.
    fn split(&mut self) -> Result<Option<SplitRecord>, String> {
        let columns = Some(self.columns.len()).filter(|columns| *columns > 0);
        // Both readings agree until a field begins with a quote, so the choice can wait.
        if self.quotes_undecided
            && let Some(line) = self.lines.peek(0)?
            && tsv::opens_a_quote(&line.bytes)
        {
            let line = line.number;
            let ambiguities = &self.ambiguities;
            self.dialect.quotes =
                tsv::quotes(&mut self.lines, line, self.dialect, columns, ambiguities);
            self.quotes_undecided = false;
        }
        let Some(record) = self.dialect.split(&mut self.lines, 0)? else {
            return Ok(None);
        };
        if self.given.quotes.is_none() && self.joins_rows(&record) {
            let what = "quotes join lines that could each be a row; if the quotes are text, give \
                        --quotes text, else --quotes csv";
            self.ambiguities.record("joined_rows", record.line, what);
        }
        self.lines.consume(record.lines);
        Ok(Some(record))
    }

    /// Whether the next record spans several lines, of which the first and another could each be a
    /// row. Two ditto marks cause that, or a quote that is never closed and a later `27"`.
    fn joins_rows(&mut self, record: &SplitRecord) -> bool {
        let columns = if self.columns.is_empty() { record.width() } else { self.columns.len() };
        let mut is_row = |at: usize| {
            let text = self.lines.peek(at).ok().flatten().and_then(|line| line.text().ok());
            text.is_some_and(|text| text.split(self.dialect.delimiter).count() >= columns)
        };
        record.lines > 1 && is_row(0) && (1..record.lines).any(is_row)
    }

    fn record_spaces(&self, line: u64, which: &str) {
        let what = format!("{which} is stored; give --spaces trim to drop it, else --spaces keep");
        self.ambiguities.record("spaces", line, &what);
    }

    /// Refuses a short row if omitted columns are not the likely cause.
    fn check_short_row(&self, record: &SplitRecord) -> Result<(), String> {
        let delimiter = self.dialect.delimiter;
        let advice = if !record.is_terminated {
            "the file ends here, so it may be cut off; if the row is whole, add a line break"
                .to_owned()
        } else if let [field] = &record.fields[..]
            && !field.is_quoted
            && self.given.delimiter.is_none()
            && let Some(other) = DELIMITERS.into_iter().find(|other| field.text.contains(*other))
        {
            format!(
                "it has {other:?}, but the delimiter is {delimiter:?}; give the right one with \
                 --delimiter; {SKIP_HINT}"
            )
        } else {
            return Ok(());
        };
        Err(self.wrong_width(record.line, record.fields.len(), &advice))
    }

    /// Formats the error for a row whose number of fields is not that of the columns.
    fn wrong_width(&self, line: u64, fields: usize, advice: &str) -> String {
        let source = if self.heading_line.is_some() { "the heading" } else { "--columns" };
        let expected = plural::count(self.columns.len(), "field");
        format!("line {line}: {source} has {expected}, but this row has {fields}; {advice}")
    }

    /// Formats the error for a row with too many fields, with the likely causes.
    fn too_many_fields(&self, record: &SplitRecord) -> String {
        let line = record.line;
        let columns = self.columns.len();
        let hides_quote = |field: &Field| field.is_padded() && field.text.trim().starts_with('"');
        let advice = if self.dialect.quotes == Quotes::Text {
            "quotes are read as text; if they enclose fields, give --quotes csv".to_owned()
        } else if record.fields.iter().any(hides_quote) {
            "a space stands before a quote; give --spaces trim".to_owned()
        } else {
            let delimiter = self.dialect.delimiter;
            format!("quote fields that contain {delimiter:?}, and remove notes below the rows")
        };
        let title = if self.rows > 0 && (columns > 1 || self.rows >= FIRST_ROWS) {
            String::new()
        } else if self.heading_line.is_none() {
            "name every column; else ".to_owned()
        } else if !record.fields[0].text.contains(DELIMITERS) {
            format!("if this is the heading, give --skip-lines {}; else ", line - 1)
        } else {
            format!("{SKIP_HINT}; else ")
        };
        self.wrong_width(line, record.width(), &format!("{title}{advice}"))
    }
}
