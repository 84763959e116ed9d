//! A row of the command table: the metadata and the handler of one command.

use bytes::Bytes;

use super::args::Args;
use super::blocking::BlockingForm;
use super::expiry::TimeUnit;
use super::keys::FlushScope;
use super::name::CommandName;
use super::sort::store_target;
use super::streams::reads::StreamRead;
use super::strings::Sign;
use crate::data::{CommandResult, KeyLookups, KeyType, Keyspace, TopicKind, each};
use crate::limits::MOVE_GROWTH_MARGIN;
use crate::protocol::numbers::integer;

/// Scratch memory that is charged for each word of a request, in addition to a copy of the word.
const SCRATCH_PER_WORD: usize = 160;

/// The effect of a command on its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEffect {
    /// Changes nothing.
    Reads,
    /// Reads and changes them.
    Writes,
    /// Overwrites them, usually without reading them.
    Replaces,
    /// Only removes data. This counts as shrinking, even if the written nodes are longer.
    Removes,
    /// Moves an element from one key to another.
    Moves,
}

/// The positions of the keys in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    None,
    /// From the first argument up to this index, with this step. -1 is the last argument.
    Until(i8, u8),
    /// The argument at this index counts the keys that follow. With 2, the first is a key too.
    Counted(u8),
    /// The keys follow a script or a timeout, and a key count.
    OfScript,
    /// All arguments but the first.
    AfterFirst,
    /// The argument after the subcommand, if there is one.
    Second,
    /// The first half of what follows `STREAMS`.
    OfStreams,
    /// The first argument, and the target of the option `STORE`.
    OfSort,
}

/// The handler of a command.
#[derive(Clone, Copy, Debug)]
pub enum Runner {
    /// This function, in a transaction.
    Data(fn(&mut Keyspace, Args<'_>) -> CommandResult),
    /// The connection.
    Session(SessionCommand),
    /// An interpreter, in a transaction.
    Script(ScriptSource),
}

/// How a request gives its script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptSource {
    /// The request has the script's text.
    Text,
    /// The request has the SHA-1 digest of a script that the front has loaded.
    Digest,
}

/// A command that the connection runs itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionCommand {
    /// Begins to queue commands.
    Multi,
    /// Runs the queued commands as one transaction.
    Exec,
    /// Forgets the queued commands and the watched keys.
    Discard,
    /// Makes the next transaction depend on keys staying unchanged.
    Watch,
    /// Forgets the watched keys.
    Unwatch,
    /// Loads, finds or forgets scripts.
    Scripts,
    /// Chooses the protocol, and may log in.
    Hello,
    Auth,
    /// Closes the connection.
    Quit,
    /// Gives the connection the state of a new one.
    Reset,
    /// Names, describes or closes connections.
    Client,
    /// Describes the rows of the table.
    Commands,
    /// Shows or changes the settings that clients expect of Redis.
    Config,
    /// Describes the front.
    Info,
    /// Returns the number of replicas of each write.
    Wait,
    /// Answers as a server that has no functions.
    Functions,
    /// Answers `OK` and does nothing.
    NoOp,
    Subscribe(TopicKind),
    Unsubscribe(TopicKind),
}

impl SessionCommand {
    /// Whether a client may send it before it has logged in, or while its user is blocked.
    #[must_use]
    pub fn is_no_auth(self) -> bool {
        matches!(self, Self::Auth | Self::Hello | Self::Quit | Self::Reset)
    }

    /// Whether it runs at once after `MULTI`, instead of being queued.
    #[must_use]
    pub fn skips_queue(self) -> bool {
        matches!(
            self,
            Self::Multi | Self::Exec | Self::Discard | Self::Watch | Self::Quit | Self::Reset
        )
    }

    /// Whether it subscribes or unsubscribes. It then has a reply for each name.
    #[must_use]
    pub fn changes_subscriptions(self) -> bool {
        matches!(self, Self::Subscribe(_) | Self::Unsubscribe(_))
    }

    /// Whether it may take long, because it hashes a password, compiles a script or asks the cluster.
    #[must_use]
    pub fn is_costly(self) -> bool {
        matches!(self, Self::Auth | Self::Hello | Self::Scripts | Self::Info | Self::Config)
    }
}

/// The operations of the cluster that can run a command without a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NativeForm {
    /// A read of a string.
    Read,
    /// Reads of several strings at one instant.
    ReadMany,
    /// A write. The request has a value and then [options](super::SetOptions).
    Write,
    /// A write. The request has a time in this unit and then a value.
    WriteExpiring(TimeUnit),
    /// An increment of a counter.
    Increment(Sign),
    /// A removal, if the request names only one key.
    Remove,
}

/// A command's use of whole databases, or of the channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseUse {
    /// Selects the database of the commands that follow.
    Selects,
    /// May scan all keys of a database.
    Walks,
    /// Removes all keys.
    Flushes(FlushScope),
    /// Appends to the message log.
    Publishes,
    /// Reads the subscription directory.
    ListsChannels,
    /// May use keys that it does not name, or keys of another database.
    ReachesFurther,
}

/// A row of the table of commands.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The name by which clients call it.
    pub name: CommandName,
    /// The number of words, including the name. As in Redis, `-n` means at least `n`.
    pub arity: i8,
    pub effect: KeyEffect,
    /// The positions of its keys.
    pub keys: Keys,
    pub runner: Runner,
    /// The fast path, if there is one. Both paths give the same reply.
    pub native: Option<NativeForm>,
    /// Its use of whole databases, if any.
    pub database: Option<DatabaseUse>,
    /// How the command blocks, if it can.
    pub blocks: Option<BlockingForm>,
    /// The type of its key, if it only adds or replaces elements there. Such commands can share an open
    /// collection, so the handler must open it once, and use no other key.
    pub adds_to: Option<KeyType>,
}

impl Command {
    /// The session command, or `None` if the command runs in a transaction.
    #[must_use]
    pub fn in_session(&self) -> Option<SessionCommand> {
        match self.runner {
            Runner::Session(command) => Some(command),
            Runner::Data(_) | Runner::Script(_) => None,
        }
    }

    /// The keys that a request names.
    pub fn keys_of<'r>(&self, request: &'r [Bytes]) -> impl Iterator<Item = &'r Bytes> + use<'r> {
        let counted = |at: usize| {
            let count = integer(&request[at]).and_then(|count| usize::try_from(count).ok());
            request[at + 1..].get(..count.unwrap_or(0)).unwrap_or_default()
        };
        let (target, keys, step) = match self.keys {
            Keys::None => (None, &[][..], 1),
            Keys::Until(last @ 0.., step) => (None, &request[1..=last as usize], step),
            Keys::Until(last, step) => {
                (None, &request[1..=request.len() - usize::from(last.unsigned_abs())], step)
            }
            Keys::Second => (request.get(2), &[][..], 1),
            Keys::OfStreams => (
                None,
                StreamRead::of(Args::new(self.name, request)).map_or(&[][..], |read| read.keys),
                1,
            ),
            Keys::OfSort => (Some(&request[1]), store_target(&request[2..]), 1),
            Keys::Counted(at) => ((at == 2).then_some(&request[1]), counted(at.into()), 1),
            Keys::OfScript => (None, counted(2), 1),
            Keys::AfterFirst => (None, &request[2..], 1),
        };
        target.into_iter().chain(keys.iter().step_by(step.into()))
    }

    /// Runs a command on data.
    ///
    /// # Errors
    /// If the command fails or needs more objects. It has changed nothing then.
    pub fn run(&self, keyspace: &mut Keyspace, request: &[Bytes]) -> CommandResult {
        let margin = match self.effect {
            KeyEffect::Removes => Some(usize::MAX),
            KeyEffect::Moves => Some(MOVE_GROWTH_MARGIN),
            _ => None,
        };
        keyspace.atomically(margin, |keyspace| {
            let mut lookups = KeyLookups::default();
            if self.effect != KeyEffect::Replaces && matches!(self.runner, Runner::Data(_)) {
                each(self.keys_of(request), |key| {
                    lookups = lookups.and(KeyLookups::of([keyspace.get(key)?.is_some()]));
                    Ok(())
                })?;
            }
            let reply = self.call_handler(keyspace, request)?;
            // Counted only after success, because a command runs again after each miss.
            if self.effect == KeyEffect::Reads {
                keyspace.lookups = keyspace.lookups.and(lookups);
            }
            Ok(reply)
        })
    }

    /// Calls its function on data. After an error the caller must roll back.
    pub(crate) fn call_handler(&self, keyspace: &mut Keyspace, request: &[Bytes]) -> CommandResult {
        let Runner::Data(run) = self.runner else {
            return Err("This Redis command is not allowed from script".into());
        };
        let bytes = request.iter().map(|word| word.len() + SCRATCH_PER_WORD);
        keyspace.meter.take(1, bytes.sum())?;
        run(keyspace, Args::new(self.name, request))
    }
}
