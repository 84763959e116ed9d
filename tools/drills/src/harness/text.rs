//! Shows lists and optional values in the findings and events of a drill.

use std::fmt::Display;

/// The items with commas between them, or "none". An `Option` is such a list too.
pub(crate) fn listed(items: impl IntoIterator<Item: Display>) -> String {
    let items = Vec::from_iter(items.into_iter().map(|item| item.to_string()));
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}
