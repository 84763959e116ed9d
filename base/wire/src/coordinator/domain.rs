//! Failure domains: the servers that are likely to fail together.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::BootId;

/// Bytes of a domain's name.
pub const MAX_DOMAIN_NAME: usize = 64;

/// A server's failure domain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Domain {
    /// The server's machine. All containers on one kernel have the same boot id.
    Machine([u8; 16]),
    /// The value of `--domain`, such as a rack or a zone.
    Named(String),
}

impl Domain {
    /// The domain of a server that names none.
    #[must_use]
    pub fn of_machine(boot: BootId) -> Self {
        Self::Machine(boot.0)
    }

    /// Checks the name of a domain.
    ///
    /// # Errors
    /// A message that describes valid names.
    pub fn check_name(name: &str) -> Result<(), String> {
        let is_plain =
            |character: char| character.is_ascii_alphanumeric() || "-_./".contains(character);
        match (1..=MAX_DOMAIN_NAME).contains(&name.len()) && name.chars().all(is_plain) {
            true => Ok(()),
            false => Err(format!(
                "a domain has 1 to {MAX_DOMAIN_NAME} letters, digits, `-`, `_`, `.` or `/`"
            )),
        }
    }
}

/// A name cannot contain a colon, so it is never mistaken for `machine:...`.
impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Machine([a, b, c, d, ..]) => {
                write!(f, "machine:{:08x}", u32::from_be_bytes([*a, *b, *c, *d]))
            }
            Self::Named(name) => f.write_str(name),
        }
    }
}
