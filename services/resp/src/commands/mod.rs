//! The commands. Most are functions on a [`Keyspace`](crate::data::Keyspace); the shell runs the others.
//!
//! # Invariants
//! 1. A command's row in the table says all that the command does. No code decides by its name.

mod args;
mod bitfields;
mod bitmaps;
mod blocking;
mod channels;
mod combining;
mod expiry;
mod field_expiry;
mod hashes;
mod hyperloglog;
mod keys;
mod lcs;
mod lists;
mod members;
mod name;
mod row;
mod server;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod table;

use std::sync::LazyLock;

use bytes::Bytes;
use foldhash::HashMap;

use self::args::MAX_EXCERPT;
pub use self::args::{Args, excerpt, wrong_arity, wrong_subcommand};
pub use self::blocking::{BlockedFor, BlockingForm, BlockingPlan, PUT_BACK, RESOLVE_IDS};
pub use self::expiry::TimeUnit;
pub use self::field_expiry::PURGE_FIELDS;
pub use self::keys::FlushScope;
pub use self::name::CommandName;
pub use self::row::{
    Command, DatabaseUse, KeyEffect, Keys, NativeForm, Runner, ScriptSource, SessionCommand,
};
pub use self::strings::{SetOptions, Sign, read_deadline, read_increment};
pub use self::table::{GROUPS, UNSUPPORTED};
use crate::data::{CommandResult, Stop};

/// Maximum length of a command's name.
const MAX_NAME: usize = 24;

pub fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}

/// Looks up a command by name, ignoring case.
#[must_use]
pub fn named(name: &[u8]) -> Option<&'static Command> {
    static BY_NAME: LazyLock<HashMap<&[u8], &Command>> =
        LazyLock::new(|| all().map(|command| (command.name.label().as_bytes(), command)).collect());
    let mut buffer = [0; MAX_NAME];
    let lower = buffer.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    BY_NAME.get(&*lower).copied()
}

/// The command of a request.
///
/// # Errors
/// If there is none, or the number of arguments is wrong.
pub fn of(request: &[Bytes]) -> CommandResult<&'static Command> {
    find(request).ok_or_else(|| refusal(request))
}

/// The command of a request, if there is one and the number of arguments fits it.
pub(crate) fn find(request: &[Bytes]) -> Option<&'static Command> {
    let command = named(&request[0])?;
    let wanted = usize::from(command.arity.unsigned_abs());
    let fits = request.len() == wanted || (command.arity < 0 && request.len() > wanted);
    fits.then_some(command)
}

/// The error for a request for which [`find`] has no command.
pub(crate) fn refusal(request: &[Bytes]) -> Stop {
    match named(&request[0]) {
        Some(command) => wrong_arity(command.name),
        None => unknown(request),
    }
}

/// The group of a Redis command that Ramkeep does not support.
#[must_use]
pub fn unsupported(name: &[u8]) -> Option<&'static str> {
    let has_it = |(_, names): &&(&str, &str)| {
        names.split(' ').any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    };
    UNSUPPORTED.iter().find(has_it).map(|(group, _)| *group)
}

fn unknown(request: &[Bytes]) -> Stop {
    let name = excerpt(&request[0]);
    if let Some(group) = unsupported(&request[0]) {
        return format!("unknown command '{name}': Ramkeep does not support {group}").into();
    }
    let mut words = String::new();
    for word in &request[1..] {
        if let Some(left @ 1..) = MAX_EXCERPT.checked_sub(words.len()) {
            words += &format!("'{}' ", excerpt(&word[..word.len().min(left)]));
        }
    }
    format!("unknown command '{name}', with args beginning with: {words}").into()
}
