//! The limits that Redis lacks, and that no flag changes.
//!
//! In Redis, a script or `MULTI` keeps its other changes when one command fails. Programs allow for the errors
//! that Redis has, but not for these: a script that pops a job and then fails to store it would lose the job.
//!
//! # Invariants
//! 1. A script or `MULTI` that exceeds a limit changes nothing, even if it catches the error (rule
//!    `undo-at-own-limits`).

use std::fmt;

use ramkeep_wire::limits::MAX_KEY;

use super::{CommandResult, Stop};
use crate::limits::{
    MAX_CHANNEL, MAX_DEPTH, MAX_GENERATED_REPLY, MAX_JSON_DEPTH, MAX_LCS_CELLS, MAX_LIBRARY_STEPS,
    MAX_MEMBER, MAX_SCRIPT, MAX_SHORT_MEMBER, MAX_STRING, PATTERN_STEPS, PATTERN_STEPS_PER_BYTE,
};

/// A limit that a command or a script has exceeded. Its text names the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FixedLimit {
    Key,
    String,
    /// An element of a list, or the value of a field.
    Element,
    /// A member, or the name of a field, a group or a consumer.
    Member,
    /// The same, while the cluster version allows no long keys.
    MemberBeforeUpgrade,
    Channel,
    PatternSteps,
    LcsCells,
    /// The reply of a command that samples members.
    Sample,
    /// The text of a script.
    Script,
    /// A value that a script returns, encodes or passes to a command.
    ScriptValue,
    /// A text that a script decodes.
    DecodedText,
    /// The steps of one call of Lua's library.
    LibraryCall,
    /// The nesting of a script's calls, or of one of its patterns.
    ScriptStack,
    /// A script calls a command from a place where Luau cannot yield.
    CallSite,
    /// A script calls a command of this group.
    Unsupported(&'static str),
}

impl FixedLimit {
    /// Fails with this limit if `amount` is above `most`.
    ///
    /// # Errors
    /// [`Stop::Limit`].
    pub(crate) fn check(self, amount: usize, most: usize) -> CommandResult<()> {
        (amount <= most).ok_or(Stop::Limit(self))
    }
}

impl fmt::Display for FixedLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAME: &str = "a member, or the name of a field, a group or a consumer,";
        match self {
            Self::Key => write!(f, "a key has at most {MAX_KEY} bytes"),
            Self::String => write!(f, "string exceeds maximum allowed size ({MAX_STRING} bytes)"),
            Self::Element => {
                write!(f, "an element of a list or a hash has at most {MAX_STRING} bytes")
            }
            Self::Member => write!(f, "{NAME} has at most {MAX_MEMBER} bytes"),
            Self::MemberBeforeUpgrade => write!(
                f,
                "{NAME} has at most {MAX_SHORT_MEMBER} bytes until you run `ramkeep upgrade finish`"
            ),
            Self::Channel => write!(f, "the name of a channel has at most {MAX_CHANNEL} bytes"),
            Self::PatternSteps => write!(
                f,
                "a pattern may take {PATTERN_STEPS} steps, and {PATTERN_STEPS_PER_BYTE} more for each \
                 byte that it looks at; put fewer characters after a `*`"
            ),
            Self::LcsCells => {
                write!(f, "the product of the lengths for LCS is at most {MAX_LCS_CELLS}")
            }
            Self::Sample => write!(
                f,
                "value is out of range: such a reply has at most {MAX_GENERATED_REPLY} bytes"
            ),
            Self::Script => write!(f, "a script has at most {MAX_SCRIPT} bytes"),
            Self::ScriptValue => write!(
                f,
                "a value of a script has at most {MAX_DEPTH} levels and {MAX_GENERATED_REPLY} bytes"
            ),
            Self::DecodedText => write!(
                f,
                "a text to decode has at most {MAX_STRING} bytes, and at most {MAX_JSON_DEPTH} levels \
                 in JSON or {MAX_DEPTH} in MessagePack"
            ),
            Self::LibraryCall => {
                write!(f, "one call of a library may take {MAX_LIBRARY_STEPS} steps")
            }
            Self::ScriptStack => {
                write!(
                    f,
                    "calls that nest too deeply, or a pattern that is too complex, cause a stack overflow"
                )
            }
            Self::CallSite => {
                write!(f, "no command can be called from a metamethod or an error handler")
            }
            Self::Unsupported(group) => write!(f, "Ramkeep does not support {group}"),
        }
    }
}

impl From<FixedLimit> for Stop {
    fn from(limit: FixedLimit) -> Self {
        Self::Limit(limit)
    }
}
