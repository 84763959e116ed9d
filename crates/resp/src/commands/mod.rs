//! The commands. Most are functions on a [`Keyspace`]; the shell runs the others.

mod args;
mod combining;
mod expiry;
mod hashes;
mod keys;
mod lcs;
mod lists;
mod members;
mod server;
mod sets;
mod sort;
mod sorted_sets;
mod strings;
mod table;

use std::sync::LazyLock;

use bytes::Bytes;
use foldhash::HashMap;

pub use self::args::Args;
pub use self::strings::{SetOptions, increment_of, setex_deadline};
pub use self::table::{GROUPS, UNSUPPORTED};
use crate::data::{Keyspace, Ran, Stop};
use crate::limits::MOVE_SLACK;
use crate::protocol::numbers::integer;

/// No command has a longer name.
const MAX_NAME: usize = 24;
/// So many bytes of an unknown command are repeated in the error.
const SHOWN: usize = 128;
/// The memory that a command may take for each word of its request, beside a copy of that word.
const SCRATCH_PER_WORD: usize = 160;

/// What a command does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEffect {
    /// It changes nothing.
    Reads,
    /// It reads and changes.
    Writes,
    /// It mostly changes them without a look.
    Replaces,
    /// It only takes away. So it counts as shrinking, even if the nodes that it writes are longer.
    Removes,
    /// It takes an element from one key to another.
    Moves,
}

/// Where a request has its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Nowhere.
    None,
    /// From the first argument up to this one, in such steps. -1 is the last.
    Until(i8, u8),
    /// The argument at this place is their number, and they follow. With 2, the first is a key too.
    Counted(u8),
    /// After the script and their number.
    OfScript,
}

/// Who runs a command.
#[derive(Clone, Copy, Debug)]
pub enum Runner {
    /// This function, in a transaction.
    Data(fn(&mut Keyspace, Args<'_>) -> Ran),
    /// The connection.
    Session,
    /// An interpreter, in a transaction.
    Script,
}

/// A row of the table of commands.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// In lower case.
    pub name: &'static str,
    /// Its words. A negative number: at least so many.
    pub arity: i8,
    /// See there.
    pub effect: KeyEffect,
    /// See there.
    pub keys: Keys,
    /// See there.
    pub runner: Runner,
}

/// All commands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}

/// The command with this name, in any case.
#[must_use]
pub fn named(name: &[u8]) -> Option<&'static Command> {
    static BY_NAME: LazyLock<HashMap<&[u8], &Command>> =
        LazyLock::new(|| all().map(|one| (one.name.as_bytes(), one)).collect());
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
pub fn of(request: &[Bytes]) -> Ran<&'static Command> {
    let command = named(&request[0]).ok_or_else(|| unknown(request))?;
    let wanted = usize::from(command.arity.unsigned_abs());
    match request.len() == wanted || (command.arity < 0 && request.len() > wanted) {
        true => Ok(command),
        false => Err(wrong_arity(command.name)),
    }
}

/// The error for a wrong number of arguments.
#[must_use]
pub fn wrong_arity(name: &str) -> Stop {
    format!("wrong number of arguments for '{name}' command").into()
}

/// The front of a client's word, for an error.
#[must_use]
pub fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(SHOWN)]).into_owned()
}

/// The group of a command of Redis that Ramkeep lacks.
#[must_use]
pub fn unsupported(name: &[u8]) -> Option<&'static str> {
    let has_it = |(_, names): &&(&str, &str)| {
        names.split(' ').any(|one| name.eq_ignore_ascii_case(one.as_bytes()))
    };
    UNSUPPORTED.iter().find(has_it).map(|(group, _)| *group)
}

fn unknown(request: &[Bytes]) -> Stop {
    let name = shown(&request[0]);
    if let Some(group) = unsupported(&request[0]) {
        return format!("unknown command '{name}': Ramkeep does not support {group}").into();
    }
    let mut words = String::new();
    for word in &request[1..] {
        if let Some(room @ 1..) = SHOWN.checked_sub(words.len()) {
            words += &format!("'{}' ", shown(&word[..word.len().min(room)]));
        }
    }
    format!("unknown command '{name}', with args beginning with: {words}").into()
}

impl Command {
    /// The keys that a request names.
    pub fn keys_of<'r>(&self, request: &'r [Bytes]) -> impl Iterator<Item = &'r Bytes> + use<'r> {
        let counted = |at: usize| {
            let count = integer(&request[at]).and_then(|count| usize::try_from(count).ok());
            request[at + 1..].get(..count.unwrap_or(0)).unwrap_or_default()
        };
        let (target, keys, step) = match self.keys {
            Keys::None => (None, &[][..], 1),
            Keys::Until(last @ 0.., step) => (None, &request[1..=last as usize], step),
            Keys::Until(_, step) => (None, &request[1..], step),
            Keys::Counted(at) => ((at == 2).then_some(&request[1]), counted(at.into()), 1),
            Keys::OfScript => (None, counted(2), 1),
        };
        target.into_iter().chain(keys.iter().step_by(step.into()))
    }

    /// Runs a command on data.
    ///
    /// # Errors
    /// Its own. It has changed nothing then.
    pub fn run(&self, keyspace: &mut Keyspace, request: &[Bytes]) -> Ran {
        let Runner::Data(run) = self.runner else {
            return Err("This Redis command is not allowed from script".into());
        };
        let slack = match self.effect {
            KeyEffect::Removes => Some(usize::MAX),
            KeyEffect::Moves => Some(MOVE_SLACK),
            _ => None,
        };
        keyspace.atomically(slack, |keyspace| {
            let bytes = request.iter().map(|word| word.len() + SCRATCH_PER_WORD);
            keyspace.meter.take(1, bytes.sum())?;
            if self.effect != KeyEffect::Replaces {
                keyspace.get_all(self.keys_of(request))?;
            }
            run(keyspace, Args::new(self, request))
        })
    }
}
