//! Introspection commands: `COMMAND` and `FUNCTION`.

use bytes::Bytes;

use super::clients::{ClientRecords, MAX_NAME};
use crate::commands::{
    self, Args, Command, KeyEffect, Keys, Runner, SessionCommand, wrong_arity, wrong_subcommand,
};
use crate::core::Step;
use crate::data::CommandResult;
use crate::limits::WORD_BYTES;
use crate::protocol::Reply;

/// The release of Redis whose commands the front has. Clients choose their commands by it.
pub(super) const REDIS_VERSION: &str = "7.0.0";
/// Maximum memory of a command's description, or of the reply to a simple session command.
const SHORT_REPLY: usize = 768;

/// An upper bound on the memory of a session command's reply, in a front with these clients.
pub(super) fn reply_bound(command: SessionCommand, step: &Step, clients: &ClientRecords) -> usize {
    let mut args = step.args();
    let short_replies = match command {
        SessionCommand::Commands => match (args.option().as_deref(), args.rest.len()) {
            (None | Some("info" | "list"), 0) => commands::all().count(),
            (Some("info"), names) => names,
            _ => 0,
        },
        SessionCommand::Client if args.takes("list") => clients
            .borrow()
            .values()
            .map(|client| 1 + client.name_bytes().div_ceil(SHORT_REPLY))
            .sum(),
        SessionCommand::Info if !args.rest.is_empty() => commands::all().count() / 4,
        SessionCommand::Client
        | SessionCommand::Config
        | SessionCommand::Hello
        | SessionCommand::Info => 3 + 3 * MAX_NAME / SHORT_REPLY,
        _ => 0,
    };
    let echoed = step.request.iter().map(|word| word.len() + 2 * WORD_BYTES);
    (short_replies + 1) * SHORT_REPLY + echoed.sum::<usize>()
}

fn describe(command: &Command) -> Reply {
    let (first, last, step): (i64, i64, i64) = match command.keys {
        Keys::Until(last, step) => (1, last.into(), step.into()),
        Keys::Counted(2) | Keys::OfSort => (1, 1, 1),
        Keys::AfterFirst => (2, -1, 1),
        Keys::Second => (2, 2, 1),
        _ => (0, 0, 0),
    };
    let flags = [
        (command.effect != KeyEffect::Reads).then_some("write"),
        (command.effect == KeyEffect::Reads && command.keys != Keys::None).then_some("readonly"),
        command.blocks.map(|_| "blocking"),
        matches!(command.keys, Keys::Counted(_) | Keys::OfScript | Keys::OfStreams | Keys::OfSort)
            .then_some("movablekeys"),
    ];
    let flags =
        Reply::Set(flags.into_iter().flatten().map(|flag| Reply::Status(flag.into())).collect());
    let known = [
        command.name.into(),
        i64::from(command.arity).into(),
        flags,
        first.into(),
        last.into(),
        step.into(),
    ];
    // Categories, tips, key specifications and subcommands.
    Reply::list(known.into_iter().chain(std::iter::repeat_n(Reply::Set(Vec::new()), 4)))
}

/// `COMMAND GETKEYS`.
fn keys_of(request: &[Bytes]) -> CommandResult {
    const NO_KEYS: &str = "The command has no key arguments";
    if commands::named(&request[0]).ok_or("Invalid command specified")?.keys == Keys::None {
        return Err(NO_KEYS.into());
    }
    let command =
        commands::find(request).ok_or("Invalid number of arguments specified for command")?;
    let keys = Vec::from_iter(command.keys_of(request).cloned());
    // The destination of a command such as `ZUNIONSTORE` is there even if its count is wrong.
    let is_complete = keys.len() > usize::from(command.keys == Keys::Counted(2));
    if is_complete || matches!(command.runner, Runner::Script(_)) {
        Ok(Reply::list(keys))
    } else if command.keys == Keys::Second {
        Err(NO_KEYS.into())
    } else {
        Err("Invalid arguments specified for command".into())
    }
}

pub(super) fn command(mut args: Args<'_>) -> CommandResult {
    let subcommand = args.option().unwrap_or_else(|| "info".to_owned());
    Ok(match (subcommand.as_str(), args.rest) {
        ("info", []) => Reply::list(commands::all().map(describe)),
        ("info", names) => {
            Reply::list(names.iter().map(|name| commands::named(name).map(describe)))
        }
        ("count", []) => commands::all().count().into(),
        ("list", []) => Reply::list(commands::all().map(|command| command.name)),
        ("docs", _) => Reply::Map(Vec::new()),
        ("getkeys", []) => return Err(wrong_arity("command|getkeys")),
        ("getkeys", request) => keys_of(request)?,
        _ => {
            return Err(wrong_subcommand(args.name, &subcommand, "COUNT DOCS GETKEYS INFO LIST"));
        }
    })
}

/// Only `FUNCTION FLUSH` succeeds, and it finds nothing to remove.
pub(super) fn function(mut args: Args<'_>) -> CommandResult {
    if !args.takes("flush") {
        return Err("Ramkeep does not support functions; use EVAL".into());
    }
    Ok(Reply::OK)
}
