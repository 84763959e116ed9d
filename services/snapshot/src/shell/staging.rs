//! The names that tables have while a restore works on them. No application uses such a name.

use std::fmt;

use ramkeep_wire::limits::MAX_TABLE_NAME;

/// Hexadecimal digits after the prefix: eight name the run, and four number its tables.
const DIGITS: usize = 12;

/// The name of a table that a restore fills, or has put aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagingName<'a> {
    run: u32,
    /// Twice the table's number in its run, and one more if it is put aside.
    number: usize,
    /// The final name of the restored table, truncated to fit.
    pub target: &'a str,
}

impl<'a> StagingName<'a> {
    pub const PREFIX: &'static str = ".restoring-";

    /// The name under which a run fills its table number `index`, which will be called `target`.
    #[must_use]
    pub fn new(run: u32, index: usize, target: &'a str) -> Self {
        let room = MAX_TABLE_NAME - Self::PREFIX.len() - DIGITS - 1;
        Self { run, number: 2 * index, target: &target[..target.floor_char_boundary(room)] }
    }

    /// The name that a restore of an earlier release gave to the table that this one replaces. A
    /// cluster may still have such a table.
    #[must_use]
    pub fn replaced(self) -> Self {
        let number = self.number | 1;
        Self { number, ..self }
    }

    /// Whether it is the name of a table that was replaced, rather than of an unfinished one.
    #[must_use]
    pub fn is_replaced(self) -> bool {
        self == self.replaced()
    }

    /// Parses a table name. `None` if it is not a staging name.
    #[must_use]
    pub fn parse(name: &'a str) -> Option<Self> {
        let (digits, rest) = name.strip_prefix(Self::PREFIX)?.split_at_checked(DIGITS)?;
        if !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        Some(Self {
            run: u32::from_str_radix(&digits[..8], 16).ok()?,
            number: usize::from_str_radix(&digits[8..], 16).ok()?,
            target: rest.strip_prefix('-')?,
        })
    }
}

impl fmt::Display for StagingName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { run, number, target } = self;
        write!(f, "{}{run:08x}{number:04x}-{target}", Self::PREFIX)
    }
}

/// Whether a restore has given a table this name.
#[must_use]
pub fn is_staging(name: &str) -> bool {
    StagingName::parse(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_fits_and_is_told_from_those_of_applications() {
        let name = StagingName::new(0xabc, 5, "t").replaced();
        assert_eq!(name.to_string(), ".restoring-00000abc000b-t");
        assert_eq!(StagingName::parse(&name.to_string()), Some(name));
        assert!(name.is_replaced());
        let long = "é".repeat(127);
        let name = StagingName::new(1, 0, &long);
        assert!(!name.is_replaced());
        assert!(name.to_string().len() <= MAX_TABLE_NAME);
        for own in ["t", ".restoring-t", ".restoring-+0000abc000b-t", ".restoring-00000abc000bt"] {
            assert!(!is_staging(own), "{own}");
        }
    }
}
