//! Reads the parts of a Markdown page.

/// The text of the page of this name in `docs/`.
pub(crate) fn read(name: &str) -> String {
    let root = env!("CARGO_MANIFEST_DIR");
    std::fs::read_to_string(format!("{root}/docs/{name}.md")).unwrap()
}

/// The text below a heading of the second level.
pub(crate) fn section<'p>(page: &'p str, heading: &str) -> &'p str {
    let mut sections = page.split("\n## ");
    let found = sections.find_map(|text| text.strip_prefix(heading)?.strip_prefix('\n'));
    found.unwrap_or_else(|| panic!("the page has no section {heading}"))
}

/// The fenced blocks of one language.
pub(crate) fn blocks<'p>(text: &'p str, language: &'p str) -> impl Iterator<Item = &'p str> {
    let fenced = text.split("```").skip(1).step_by(2);
    fenced.filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// The code spans outside fenced blocks.
pub(crate) fn spans(text: &str) -> impl Iterator<Item = &str> {
    let prose = text.split("```").step_by(2);
    prose.flat_map(|part| part.split('`').skip(1).step_by(2))
}

/// The cells of each row of each table, headings included.
pub(crate) fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = text.lines().filter_map(|line| line.strip_prefix("| "));
    rows.map(|row| row.split('|').map(str::trim).collect())
}
