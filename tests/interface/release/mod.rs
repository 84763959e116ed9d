//! The programs of the latest release's manual. Change one only for a removal that the changelog lists.

// These are copies from `tests/system/guide/`, laid out as the pages show them.
#[rustfmt::skip]
pub(crate) mod program;
#[rustfmt::skip]
pub(crate) mod shop;
#[rustfmt::skip]
pub(crate) mod snippets;

pub(crate) mod prose;
