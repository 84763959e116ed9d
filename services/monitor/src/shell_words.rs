//! Writes commands and names so that a shell reads them back unchanged.

use std::borrow::Cow;

/// Quotes a word, unless a shell would take it literally.
pub fn quote(word: &str) -> Cow<'_, str> {
    // Only a NUL cannot be quoted, and no path, argument or table's name has one.
    shlex::try_quote(word).unwrap_or_else(|_| format!("{word:?}").into())
}

/// Joins the words of a command to a line that can be pasted.
pub fn join(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted = words.into_iter().map(|word| quote(word.as_ref()).into_owned());
    Vec::from_iter(quoted).join(" ")
}

/// Lists users' names, and counts `more` that are left out. The quotes show where a name with a comma ends.
pub(crate) fn name_list(names: &[impl AsRef<str>], more: usize) -> String {
    let list = Vec::from_iter(names.iter().map(|name| quote(name.as_ref()))).join(", ");
    if more == 0 { list } else { format!("{list}, and {more} more") }
}
