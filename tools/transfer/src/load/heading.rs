//! Detects a file's dialect from its heading, and recognises titles, units and totals.

use std::ops::RangeInclusive;

use super::ambiguities::Ambiguities;
use super::record::{Dialect, Field, Quotes, Spaces, SplitRecord};
use super::text::{TextLine, TextLines};

/// The delimiters that are recognized in a heading.
pub(super) const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// The numbers that pass as years in a heading.
const YEARS: RangeInclusive<u16> = 1700..=2100;

/// The hint for a first row that is not the heading.
pub(super) const SKIP_HINT: &str = "if N lines stand above the heading, give --skip-lines N";

/// The delimiter in a heading, if it has one.
pub(super) fn delimiter_of(heading: &TextLine) -> Result<Option<char>, String> {
    // Every second piece is inside quotes, where a delimiter is only text.
    let unquoted: String = heading.text()?.split('"').step_by(2).collect();
    let mut found = DELIMITERS.into_iter().filter(|delimiter| unquoted.contains(*delimiter));
    match (found.next(), found.next()) {
        (Some(first), Some(second)) => Err(format!(
            "line {}: both {first:?} and {second:?} could separate the columns; choose with \
             --delimiter; {SKIP_HINT}",
            heading.number
        )),
        (first, _) => Ok(first),
    }
}

/// Trims if a space follows each delimiter of the heading, which is the next line.
pub(super) fn spaces_of(lines: &mut TextLines, dialect: Dialect) -> Result<Spaces, String> {
    let Some(line) = lines.peek(0)? else {
        return Ok(Spaces::Keep);
    };
    let parts: Vec<&str> = line.text()?.split('"').collect();
    let unquoted = match dialect.quotes {
        Quotes::Csv => parts.into_iter().step_by(2).collect::<Vec<_>>().join("\""),
        Quotes::Text => parts.join("\""),
    };
    let names = unquoted.split(dialect.delimiter).skip(1);
    let mut names = names.filter(|name| !name.trim().is_empty()).peekable();
    let is_padded = names.peek().is_some() && names.all(|name| name.starts_with(' '));
    Ok(if is_padded && dialect.delimiter != '\t' { Spaces::Trim } else { Spaces::Keep })
}

/// Looks for the real heading in the first `rows` under a heading of one name.
///
/// A title above `id;name` reads like the heading of one column whose values have semicolons. This
/// is an error if there are further signs of a title, and an ambiguity otherwise.
pub(super) fn check_title(
    heading: &SplitRecord,
    rows: &[SplitRecord],
    ambiguities: &Ambiguities,
) -> Result<(), String> {
    for delimiter in DELIMITERS {
        let is_split = |row: &&SplitRecord| {
            let field = &row.fields[0];
            !field.is_quoted && field.text.contains(delimiter)
        };
        let table = rows.iter().rev().take_while(is_split).count();
        let [first, second, ..] = &rows[rows.len() - table..] else {
            continue;
        };
        let has_number = |row: &SplitRecord| row.fields[0].text.split(delimiter).any(is_number);
        let is_title = heading.fields[0].text.starts_with('#')
            || rows[0].line > heading.line + heading.lines as u64
            || !has_number(first) && has_number(second);
        let what = format!(
            "this row has one field, but line {} looks like a heading with {delimiter:?}; if it \
             is, give --skip-lines {}; for one column, give --delimiter ','",
            first.line,
            first.line - 1
        );
        if is_title {
            return Err(format!("line {}: {what}", heading.line));
        }
        ambiguities.record("heading", heading.line, &what);
    }
    Ok(())
}

/// Records an ambiguity if the heading looks like data, or the first row like a heading.
pub(super) fn check_numbers(
    heading: &SplitRecord,
    rows: &[SplitRecord],
    ambiguities: &Ambiguities,
) {
    let is_numeric = |field: &Field| is_number(&field.text);
    if let Some(column) = column_of_data(heading, rows) {
        let found = match column {
            0 => "begins with a number".to_owned(),
            _ => format!("has a number in column {}", column + 1),
        };
        let what = format!(
            "the heading {found}, and is not stored; if it is a row, name the columns with \
             --columns"
        );
        ambiguities.record("heading", heading.line, &what);
    }
    let [first, rest @ ..] = rows else {
        return;
    };
    let names_numbers = |at: usize| {
        !first.fields[at].is_blank() && rest.iter().all(|row| is_numeric(&row.fields[at]))
    };
    if !rest.is_empty()
        && !first.fields.iter().any(is_numeric)
        && (0..heading.width()).any(names_numbers)
    {
        let what = format!(
            "this row has words where the next rows have numbers, and is stored as a row; if it \
             is the heading, give --skip-lines {}; if it has units, remove it",
            first.line - 1
        );
        ambiguities.record("heading", first.line, &what);
    }
}

/// What a field looks like.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldShape {
    Text,
    Year,
    /// Also with a unit, as in `$5` or `12%`.
    Number,
    /// Digits with signs, such as `10:30`, `2024-01` or `2024-01-05T10:00:00Z`.
    Figure,
}

impl FieldShape {
    fn of(field: &Field) -> Self {
        let text = field.text.trim();
        if text.len() == 4 && text.parse().is_ok_and(|year| YEARS.contains(&year)) {
            Self::Year
        } else if is_number(text.trim_matches(['$', '€', '£', '%'])) {
            Self::Number
        } else if text.contains(char::is_numeric) && !has_letters(text) {
            Self::Figure
        } else {
            Self::Text
        }
    }
}

/// Whether a text has letters. The `T` and the `Z` of a timestamp do not count.
fn has_letters(text: &str) -> bool {
    let is_timestamp = text.starts_with(char::is_numeric) && text.contains(':');
    text.contains(|ch: char| ch.is_alphabetic() && !(is_timestamp && matches!(ch, 'T' | 'Z')))
}

/// The first column in which the heading looks like a row.
///
/// Years and dates also name columns, as in `country,2023,2024`. So they count only if the rows below
/// have the same shape, or if a year stands where the name of the labels belongs, as in `2023,apple`.
fn column_of_data(heading: &SplitRecord, rows: &[SplitRecord]) -> Option<usize> {
    let shapes = Vec::from_iter(heading.fields[..heading.width()].iter().map(FieldShape::of));
    let columns_of = |shape| {
        let shapes = &shapes;
        (0..shapes.len()).filter(move |at| shapes[*at] == shape)
    };
    let continues = |at: usize| {
        let below = rows.iter().map(|row| &row.fields[at]).filter(|field| !field.is_blank());
        let mut below = below.peekable();
        below.peek().is_some() && below.all(|field| FieldShape::of(field) == shapes[at])
    };
    let is_data = |at: &usize| match shapes[*at] {
        FieldShape::Text => false,
        FieldShape::Number => true,
        FieldShape::Year if *at == 0 && shapes.contains(&FieldShape::Text) => true,
        shape @ (FieldShape::Year | FieldShape::Figure) => columns_of(shape).all(continues),
    };
    (0..shapes.len()).find(is_data)
}

/// Whether a row has all names of the columns, in any order. Files that are joined with `cat` leave
/// such rows, and the first name may then follow a byte order mark, which hides its quotes.
pub(super) fn repeats_heading(row: &SplitRecord, columns: &[String]) -> bool {
    fn bare(text: &str) -> &str {
        text.trim_matches(['\u{feff}', '"', ' '])
    }
    let has =
        |name: &str| row.fields.iter().any(|field| bare(&field.text).eq_ignore_ascii_case(name));
    columns.iter().all(|name| has(bare(name)))
}

/// Whether a row begins with a word that spreadsheets put before sums.
pub(super) fn is_totals(row: &SplitRecord) -> bool {
    const LABELS: [&str; 4] = ["total", "totals", "grand total", "sum"];
    let first = row.fields.iter().find(|field| !field.is_blank());
    let label = first.map_or("", |field| field.text.trim().trim_end_matches(':'));
    LABELS.iter().any(|known| label.eq_ignore_ascii_case(known))
}

fn is_number(text: &str) -> bool {
    let text = text.trim().trim_start_matches(['-', '+']);
    let is_part = |ch: char| ch.is_ascii_digit() || matches!(ch, '.' | ',');
    text.contains(|ch: char| ch.is_ascii_digit()) && text.chars().all(is_part)
}
