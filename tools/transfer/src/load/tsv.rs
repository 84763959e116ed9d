//! Detects the dialect of a TSV file, mainly whether its quotes are text or enclose fields.
//!
//! Spreadsheets quote the fields of a TSV as in a CSV, and database dumps do not. So the next 1 MiB is
//! parsed in both ways, and the reading that gets further wins. With two columns, and → for a tab:
//!
//! ```text
//!  row               quotes enclose fields       quotes are text    choice
//!  1→"a→b"           2 fields                    3 fields: fails    csv
//!  1→"Up" is a film  text after a quote: fails   2 fields           text
//!  1→"a"             2 fields                    2 fields           csv, with a warning
//! ```
//!
//! # Invariants
//! 1. One reading holds for the whole file. It is chosen at the first field that begins with a
//!    quote, because both readings agree up to there.
//! 2. If the rows ahead fit both readings and nothing shows a spreadsheet, there is a warning.

use super::ambiguities::Ambiguities;
use super::heading::delimiter_of;
use super::record::{Dialect, Quotes};
use super::text::TextLines;

/// Bytes of the rows on which both readings are tried.
const TRIAL_BYTES: usize = 1 << 20;

/// The result of parsing the next rows with one meaning of quotes.
#[derive(Default)]
struct QuotesTrial {
    /// How many lines come before the first record that is malformed or too wide, if there is one.
    fails_after: Option<usize>,
    /// Number of lines before the first record that omits columns, if there is one.
    short_after: Option<usize>,
    /// The heading begins with a quoted name, as when a program quotes all text.
    quoted_heading: bool,
    /// A quoted field has a doubled quote.
    doubled: bool,
    /// A field has a quote, but is not quoted. No spreadsheet writes that.
    stray: bool,
    /// A quoted field takes several lines.
    spans: bool,
}

impl QuotesTrial {
    /// How many lines come before the first failure, and before the first short row. The reading with
    /// the greater reach is the likelier one.
    fn reach(&self) -> [usize; 2] {
        [self.fails_after, self.short_after].map(|lines| lines.unwrap_or(usize::MAX))
    }
}

/// Detects the delimiter from the next line. It is a tab, unless the file is a misnamed CSV.
pub(super) fn delimiter(
    lines: &mut TextLines,
    dialect: Dialect,
    ambiguities: &Ambiguities,
) -> Result<char, String> {
    if let Some(heading) = lines.peek(0)?.filter(|line| !line.bytes.contains(&b'\t'))
        && let (line, Ok(Some(delimiter))) = (heading.number, delimiter_of(heading))
        && trial(lines, Dialect { delimiter, ..dialect }, None).reach().iter().all(|fit| *fit > 1)
    {
        let what = format!(
            "this line has no tab, so {delimiter:?} separates the columns; for one column, give \
             --delimiter tab"
        );
        ambiguities.record("delimiter", line, &what);
        return Ok(delimiter);
    }
    Ok('\t')
}

/// Whether a field of this line begins with a quote.
pub(super) fn opens_a_quote(line: &[u8]) -> bool {
    let mut fields = line.split(|byte| *byte == b'\t');
    fields.any(|field| field.starts_with(b"\""))
}

/// Decides what quotes mean, at the next line, whose number is `line`. `columns` is `None` if that
/// line is the heading.
pub(super) fn quotes(
    lines: &mut TextLines,
    line: u64,
    dialect: Dialect,
    columns: Option<usize>,
    ambiguities: &Ambiguities,
) -> Quotes {
    let [text, csv] = [Quotes::Text, Quotes::Csv]
        .map(|quotes| trial(lines, Dialect { quotes, ..dialect }, columns));
    let [text_reach, csv_reach] = [&text, &csv].map(QuotesTrial::reach);
    if text_reach > csv_reach {
        Quotes::Text
    } else if csv_reach > text_reach || csv.quoted_heading || csv.doubled && !csv.stray {
        Quotes::Csv
    } else if csv.spans || csv.stray {
        let what = "the quotes are ambiguous, and are kept as text; if they enclose fields, give \
                    --quotes csv, else --quotes text";
        ambiguities.record("quotes", line, what);
        Quotes::Text
    } else {
        let what = "the quotes are ambiguous, and are taken off the fields; if they are text, give \
                    --quotes text, else --quotes csv";
        ambiguities.record("quotes", line, what);
        Quotes::Csv
    }
}

fn trial(lines: &mut TextLines, dialect: Dialect, mut columns: Option<usize>) -> QuotesTrial {
    let mut trial = QuotesTrial::default();
    let mut before = 0;
    let mut bytes = 0;
    while bytes < TRIAL_BYTES {
        let record = match dialect.split(lines, before) {
            Ok(None) => break,
            Ok(Some(record)) if columns.is_none_or(|columns| record.width() <= columns) => record,
            _ => {
                trial.fails_after = Some(before);
                break;
            }
        };
        if columns.is_some_and(|columns| record.is_short(columns)) {
            trial.short_after.get_or_insert(before);
        }
        if columns.is_none() && record.width() > 0 {
            columns = Some(record.width());
            trial.quoted_heading = record.fields[0].is_quoted;
        }
        for field in record.fields.iter().filter(|field| field.text.contains('"')) {
            trial.doubled |= field.is_quoted;
            trial.stray |= !field.is_quoted;
        }
        trial.spans |= record.lines > 1;
        before += record.lines;
        bytes += record.bytes;
    }
    trial
}
