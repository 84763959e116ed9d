//! What clients ask about their connection and the server: `CLIENT`, `COMMAND`, `CONFIG` and `INFO`.

use bytes::Bytes;

use super::session::RespSession;
use crate::commands::{
    self, Args, Command, KeyEffect, Keys, SessionCommand, shown, wrong_subcommand,
};
use crate::core::{Step, User};
use crate::data::{CommandResult, Pattern, PatternSteps};
use crate::limits::{DATABASES, MAX_CONNECTIONS, MAX_REQUEST, WORD_BYTES};
use crate::protocol::{Protocol, Reply};

/// The release of Redis whose commands the front has. Clients choose their commands by it.
pub(super) const REDIS_VERSION: &str = "7.0.0";
/// Bytes of a connection's name.
const MAX_NAME: usize = 1_024;
/// No description of a command takes more memory, and no reply of a command that only changes the connection.
const SHORT_REPLY: usize = 768;

/// What a client has said about itself.
#[derive(Debug, Default)]
pub(super) struct ClientNames {
    pub(super) connection: String,
    library: String,
    library_version: String,
}

/// A bound of the memory of the reply to a command of the connection.
pub(super) fn reply_bound(command: SessionCommand, step: &Step) -> usize {
    let mut args = step.args();
    let short_replies = match command {
        SessionCommand::Commands => match (args.option().as_deref(), args.rest.len()) {
            (None | Some("info" | "list"), 0) => commands::all().count(),
            (Some("info"), names) => names,
            _ => 0,
        },
        SessionCommand::Client
        | SessionCommand::Config
        | SessionCommand::Hello
        | SessionCommand::Info => 3 + 3 * MAX_NAME / SHORT_REPLY,
        _ => 0,
    };
    let echoed = step.request.iter().map(|word| word.len() + 2 * WORD_BYTES);
    (short_replies + 1) * SHORT_REPLY + echoed.sum::<usize>()
}

pub(super) fn checked_name(name: &[u8]) -> CommandResult<String> {
    match name.iter().all(u8::is_ascii_graphic) {
        _ if name.len() > MAX_NAME => {
            Err(format!("a client's name has at most {MAX_NAME} bytes").into())
        }
        true => Ok(String::from_utf8_lossy(name).into_owned()),
        false => Err("Client names cannot contain spaces, newlines or special characters.".into()),
    }
}

fn describe(command: &Command) -> Reply {
    let (first, last, step): (i64, i64, i64) = match command.keys {
        Keys::Until(last, step) => (1, last.into(), step.into()),
        Keys::Counted(2) => (1, 1, 1),
        _ => (0, 0, 0),
    };
    let flags = [
        (command.effect != KeyEffect::Reads).then_some("write"),
        (command.effect == KeyEffect::Reads && command.keys != Keys::None).then_some("readonly"),
        matches!(command.keys, Keys::Counted(_) | Keys::OfScript).then_some("movablekeys"),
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

pub(super) fn command(mut args: Args<'_>) -> CommandResult {
    let subcommand = args.option().unwrap_or_else(|| "info".to_owned());
    Ok(match (subcommand.as_str(), args.rest) {
        ("info", []) => Reply::list(commands::all().map(describe)),
        ("info", names) => {
            Reply::list(names.iter().map(|name| commands::named(name).map(describe)))
        }
        ("count", []) => commands::all().count().into(),
        ("list", []) => Reply::list(commands::all().map(|one| one.name)),
        ("docs", _) => Reply::Map(Vec::new()),
        ("getkeys", request @ [_, ..]) => {
            let command =
                commands::of(request).map_err(|_| "Invalid arguments specified for command")?;
            let keys = Vec::from_iter(command.keys_of(request).cloned());
            if keys.is_empty() {
                return Err("The command has no key arguments".into());
            }
            Reply::list(keys)
        }
        _ => {
            return Err(wrong_subcommand(args.name, &subcommand, "COUNT DOCS GETKEYS INFO LIST"));
        }
    })
}

/// Whether a setting only tunes how Redis lays a value out, which no reply shows.
fn is_of_layout(name: &Bytes) -> bool {
    let name = name.to_ascii_lowercase();
    ["hash-max-", "list-max-", "set-max-", "zset-max-", "list-compress-"]
        .iter()
        .any(|front| name.starts_with(front.as_bytes()))
}

pub(super) fn config(mut args: Args<'_>) -> CommandResult {
    let subcommand = args.option().unwrap_or_default();
    let settings = [
        ("appendonly", "no".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", MAX_CONNECTIONS.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", MAX_REQUEST.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    match (subcommand.as_str(), args.rest) {
        ("get", patterns @ [_, ..]) => {
            let mut unwanted = Vec::from(settings);
            let mut wanted = Vec::new();
            for text in patterns {
                let pattern = Pattern::new(&text.to_ascii_lowercase());
                wanted.extend(unwanted.extract_if(.., |(name, _)| {
                    pattern.fits(name.as_bytes(), &mut PatternSteps::default()) == Ok(true)
                }));
            }
            wanted.sort_unstable();
            let wanted = wanted.into_iter();
            Ok(Reply::fields(wanted.map(|(name, value)| (name, value.into()))))
        }
        ("set", pairs @ [_, _, ..]) if pairs.len() % 2 == 0 => {
            let holds = |pair: &[Bytes]| {
                settings.iter().any(|(name, value)| {
                    pair[0].eq_ignore_ascii_case(name.as_bytes()) && pair[1] == *value
                })
            };
            match pairs.chunks(2).find(|pair| !is_of_layout(&pair[0]) && !holds(pair)) {
                Some(pair) => {
                    Err(format!("CONFIG SET failed: Ramkeep cannot change '{}'", shown(&pair[0]))
                        .into())
                }
                None => Ok(Reply::OK),
            }
        }
        ("resetstat", []) => Ok(Reply::OK),
        _ => Err(wrong_subcommand(args.name, &subcommand, "GET RESETSTAT SET")),
    }
}

/// Only `FUNCTION FLUSH` succeeds, and it finds nothing to remove.
pub(super) fn function(mut args: Args<'_>) -> CommandResult {
    if !args.takes("flush") {
        return Err("Ramkeep does not support functions; use EVAL".into());
    }
    Ok(Reply::OK)
}

impl RespSession<'_> {
    /// `WAIT` answers at once, because a write has all its copies before its reply.
    pub(super) fn wait(&self, mut args: Args<'_>) -> CommandResult {
        args.integer()?;
        let timeout = args.integer().map_err(|_| "timeout is not an integer or out of range")?;
        if timeout < 0 {
            return Err("timeout is negative".into());
        }
        Ok(i64::from(self.front.settings.replicas).into())
    }

    pub(super) fn client(&mut self, mut args: Args<'_>) -> CommandResult {
        let subcommand = args.option().unwrap_or_default();
        match (subcommand.as_str(), args.rest) {
            ("id", []) => return Ok(self.id.into()),
            ("getname", []) => {
                let name = &self.names.connection;
                return Ok(if name.is_empty() { Reply::Null } else { name.clone().into() });
            }
            ("info", []) => return Ok(Reply::Text(self.client_info())),
            ("setname", [name]) => self.names.connection = checked_name(name)?,
            ("setinfo", [_, value]) => match args.option().as_deref() {
                Some("lib-name") => self.names.library = checked_name(value)?,
                Some("lib-ver") => self.names.library_version = checked_name(value)?,
                _ => return Err("Unrecognized option".into()),
            },
            ("no-evict" | "no-touch", [_]) => {}
            _ => {
                return Err(wrong_subcommand(
                    args.name,
                    &subcommand,
                    "GETNAME ID INFO NO-EVICT NO-TOUCH SETINFO SETNAME",
                ));
            }
        }
        Ok(Reply::OK)
    }

    fn client_info(&self) -> String {
        let Self { id, ends: [theirs, ours], db, .. } = self;
        let ClientNames { connection: name, library, library_version: version } = &self.names;
        let user = match &self.user {
            Some(User::Client(name) | User::Operator(name)) => name,
            _ => "default",
        };
        let resp = if self.protocol == Protocol::Resp3 { 3 } else { 2 };
        format!(
            "id={id} addr={theirs} laddr={ours} name={name} db={db} user={user} resp={resp} lib-name={library} lib-ver={version}\n"
        )
    }

    pub(super) fn info(&self, wanted: &[Bytes]) -> Reply {
        let report = self.front.settings.report.lock();
        let version = env!("CARGO_PKG_VERSION");
        let pid = std::process::id();
        let port = self.ends[1].port();
        let uptime = self.front.started.elapsed().as_secs();
        let commands = report.commands.values().sum::<u64>();
        let sections = [
            (
                "Server",
                format!(
                    "redis_version:{REDIS_VERSION} ramkeep_version:{version} redis_mode:standalone os:Linux arch_bits:64 \
                 process_id:{pid} tcp_port:{port} uptime_in_seconds:{uptime}"
                ),
            ),
            (
                "Clients",
                format!(
                    "connected_clients:{} maxclients:{MAX_CONNECTIONS} blocked_clients:0",
                    report.connections
                ),
            ),
            (
                "Memory",
                format!(
                    "maxmemory:0 maxmemory_policy:noeviction ramkeep_work_memory:{}",
                    self.front.core.memory.used()
                ),
            ),
            ("Persistence", "loading:0 aof_enabled:0".to_owned()),
            (
                "Stats",
                format!(
                    "total_connections_received:{} total_commands_processed:{commands}",
                    report.connections_opened
                ),
            ),
            ("Replication", "role:master connected_slaves:0".to_owned()),
            ("Cluster", "cluster_enabled:0".to_owned()),
        ];
        let is_named =
            |name: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all =
            wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
        let shown = sections.iter().filter(|(name, _)| wants_all || is_named(name));
        let texts = Vec::from_iter(
            shown.map(|(name, fields)| format!("# {name}\r\n{}\r\n", fields.replace(' ', "\r\n"))),
        );
        Reply::Text(texts.join("\r\n"))
    }
}
