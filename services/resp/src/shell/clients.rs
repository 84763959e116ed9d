//! The open connections of a front, and `CLIENT`.
//!
//! # Invariants
//! 1. A client sees and closes only the connections of its own user. An operator may do so with all.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use tokio::task::AbortHandle;

use super::session::{ReplyMode, RespSession};
use crate::commands::{Args, CommandName, excerpt, wrong_subcommand};
use crate::core::{BlockingStage, Caller, User};
use crate::data::CommandResult;
use crate::protocol::numbers::integer;
use crate::protocol::{Protocol, Reply};

const NO_TRACKING: &str =
    "Ramkeep does not support client-side caching; turn it off in your client";

/// Bytes of a connection's name.
pub(super) const MAX_NAME: usize = 1_024;

/// The open connections by their ids.
pub(super) type ClientRecords = RefCell<BTreeMap<u64, Rc<ClientRecord>>>;

/// The names that a client has set with `CLIENT SETNAME` and `CLIENT SETINFO`.
#[derive(Debug, Default)]
pub(super) struct ClientNames {
    pub(super) connection: String,
    library: String,
    library_version: String,
}

/// The state of a connection after its last command.
#[derive(Debug, Default)]
pub(super) struct ClientActivity {
    pub(super) user: Option<User>,
    pub(super) db: u8,
    pub(super) protocol: Protocol,
    /// The commands since `MULTI`.
    pub(super) queued: Option<usize>,
    /// Its channels, patterns and sharded channels.
    pub(super) subscriptions: [usize; 3],
}

/// The state of a connection that other connections can inspect.
#[derive(Debug)]
pub(super) struct ClientRecord {
    pub(super) id: u64,
    /// The client's address, and the front's.
    pub(super) ends: [SocketAddr; 2],
    descriptor: i32,
    opened: Instant,
    pub(super) task: OnceCell<AbortHandle>,
    pub(super) caller: Rc<Caller>,
    pub(super) names: RefCell<ClientNames>,
    pub(super) activity: RefCell<ClientActivity>,
    /// Its latest command, and when that began.
    pub(super) latest: Cell<Option<(CommandName, Instant)>>,
    /// The bytes of its waiting requests, and those of its unread replies.
    pub(super) buffered: Cell<[usize; 2]>,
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

impl ClientActivity {
    fn user_name(&self) -> &str {
        match &self.user {
            Some(User::Client(name) | User::Operator(name)) => name,
            _ => "default",
        }
    }
}

impl ClientRecord {
    pub(super) fn new(id: u64, ends: [SocketAddr; 2], descriptor: i32) -> Self {
        Self {
            id,
            ends,
            descriptor,
            opened: Instant::now(),
            task: OnceCell::new(),
            caller: Rc::default(),
            names: RefCell::default(),
            activity: RefCell::default(),
            latest: Cell::default(),
            buffered: Cell::default(),
        }
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.caller.blocking.get() == BlockingStage::Blocked
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.activity.borrow().subscriptions != [0; 3]
    }

    /// The total length of the client's names.
    pub(super) fn name_bytes(&self) -> usize {
        let names = self.names.borrow();
        names.connection.len() + names.library.len() + names.library_version.len()
    }

    /// Its line in `CLIENT LIST`. Clients expect all these fields, also those of buffers that a front lacks.
    fn line(&self) -> String {
        let Self { id, ends: [peer, local], descriptor, .. } = self;
        let ClientNames { connection: name, library, library_version } = &*self.names.borrow();
        let activity = self.activity.borrow();
        let age = self.opened.elapsed().as_secs();
        let idle = self.latest.get().map_or(age, |(_, began)| began.elapsed().as_secs());
        let command = self.latest.get().map_or("NULL", |(name, _)| name.label());
        let flags = match activity.queued {
            Some(_) => 'x',
            None if self.is_blocked() => 'b',
            None if self.is_subscribed() => 'P',
            None => 'N',
        };
        let [sub, psub, ssub] = activity.subscriptions;
        let queued = activity.queued.map_or(-1, |count| count as i64);
        let db = activity.db;
        let user = activity.user_name();
        let resp = if activity.protocol == Protocol::Resp3 { 3 } else { 2 };
        let [input, output] = self.buffered.get();
        let memory = input + output;
        format!(
            "id={id} addr={peer} laddr={local} fd={descriptor} name={name} age={age} idle={idle} \
             flags={flags} db={db} sub={sub} psub={psub} ssub={ssub} multi={queued} qbuf={input} qbuf-free=0 \
             argv-mem=0 obl=0 oll=0 omem={output} tot-mem={memory} events=r cmd={command} user={user} \
             redir=-1 resp={resp} lib-name={library} lib-ver={library_version}\n"
        )
    }
}

/// The conditions of `CLIENT LIST` or `CLIENT KILL`.
#[derive(Default)]
struct ClientFilter<'a> {
    /// The client ids, sorted.
    ids: Option<Vec<u64>>,
    ends: [Option<&'a Bytes>; 2],
    user: Option<&'a Bytes>,
    kind: Option<String>,
    min_age: u64,
    skipped: Option<u64>,
}

fn client_type(word: &[u8]) -> CommandResult<String> {
    let kind = excerpt(word).to_ascii_lowercase();
    match kind.as_str() {
        "normal" | "pubsub" | "master" | "replica" | "slave" => Ok(kind),
        _ => Err(format!("Unknown client type '{}'", excerpt(word)).into()),
    }
}

fn positive(word: &[u8], error: &str) -> CommandResult<u64> {
    Ok(integer(word).filter(|number| *number > 0).ok_or(error)? as u64)
}

impl<'a> ClientFilter<'a> {
    fn of_list(mut args: Args<'a>) -> CommandResult<Self> {
        let mut filter = Self::default();
        match (args.option().as_deref(), args.rest) {
            (None, _) => {}
            (Some("type"), [kind]) => filter.kind = Some(client_type(kind)?),
            (Some("id"), ids @ [_, ..]) => {
                let ids = ids.iter().map(|id| positive(id, "Invalid client ID"));
                filter.ids.insert(ids.collect::<Result<_, _>>()?).sort_unstable();
            }
            _ => return Err("syntax error".into()),
        }
        Ok(filter)
    }

    fn of_kill(mut args: Args<'a>, own_id: u64) -> CommandResult<Self> {
        let mut filter = Self { skipped: Some(own_id), ..Self::default() };
        while let Some(option) = args.option() {
            let word = args.word()?;
            match option.as_str() {
                "id" => {
                    filter.ids = Some(vec![positive(word, "client-id should be greater than 0")?]);
                }
                "addr" => filter.ends[0] = Some(word),
                "laddr" => filter.ends[1] = Some(word),
                "user" => filter.user = Some(word),
                "type" => filter.kind = Some(client_type(word)?),
                "maxage" => filter.min_age = positive(word, "maxage should be greater than 0")?,
                "skipme" if word.eq_ignore_ascii_case(b"yes") => filter.skipped = Some(own_id),
                "skipme" if word.eq_ignore_ascii_case(b"no") => filter.skipped = None,
                _ => return Err("syntax error".into()),
            }
        }
        Ok(filter)
    }

    fn matches(&self, record: &ClientRecord) -> bool {
        let mut ends = self.ends.iter().zip(record.ends);
        self.ids.as_ref().is_none_or(|ids| ids.binary_search(&record.id).is_ok())
            && ends.all(|(wanted, end)| wanted.is_none_or(|text| *text == end.to_string()))
            && self.user.is_none_or(|name| name == record.activity.borrow().user_name())
            && self
                .kind
                .as_ref()
                .is_none_or(|kind| kind == if record.is_subscribed() { "pubsub" } else { "normal" })
            && record.opened.elapsed().as_secs() >= self.min_age
            && self.skipped != Some(record.id)
    }
}

impl RespSession<'_> {
    pub(super) fn client(&mut self, mut args: Args<'_>) -> CommandResult {
        let subcommand = args.option().unwrap_or_default();
        let names = &self.record.names;
        match (subcommand.as_str(), args.rest) {
            ("id", []) => return Ok(self.record.id.into()),
            ("getname", []) => {
                let name = names.borrow().connection.clone();
                return Ok(if name.is_empty() { Reply::Null } else { name.into() });
            }
            ("getredir", []) => return Ok(Reply::Integer(-1)),
            ("info", []) => return Ok(Reply::Text(self.record.line())),
            ("list", _) => {
                let all = self.matching(&ClientFilter::of_list(args)?);
                return Ok(Reply::Text(all.iter().map(|client| client.line()).collect()));
            }
            ("kill", [address]) => {
                let filter = ClientFilter { ends: [Some(address), None], ..Default::default() };
                if self.kill(&filter) == 0 {
                    return Err("No such client".into());
                }
            }
            ("kill", [_, ..]) => {
                return Ok(self.kill(&ClientFilter::of_kill(args, self.record.id)?).into());
            }
            ("unblock", [_] | [_, _]) => return self.unblock(args),
            ("reply", [_]) => match args.option().as_deref() {
                Some("on") => self.replies = ReplyMode::On,
                Some("off") => self.replies = ReplyMode::Off,
                Some("skip") if self.replies == ReplyMode::Off => {}
                Some("skip") => self.replies = ReplyMode::SkipsNext,
                _ => return Err("syntax error".into()),
            },
            ("setname", [name]) => names.borrow_mut().connection = checked_name(name)?,
            ("setinfo", [_, value]) => match args.option().as_deref() {
                Some("lib-name") => names.borrow_mut().library = checked_name(value)?,
                Some("lib-ver") => names.borrow_mut().library_version = checked_name(value)?,
                _ => return Err("Unrecognized option".into()),
            },
            ("no-evict" | "no-touch", [_]) => {}
            ("tracking" | "caching" | "trackinginfo", _) => {
                return Err(format!("unknown subcommand '{subcommand}': {NO_TRACKING}").into());
            }
            _ => {
                return Err(wrong_subcommand(
                    args.name,
                    &subcommand,
                    "GETNAME GETREDIR ID INFO KILL LIST NO-EVICT NO-TOUCH REPLY SETINFO SETNAME UNBLOCK",
                ));
            }
        }
        Ok(Reply::OK)
    }

    fn matching(&self, filter: &ClientFilter<'_>) -> Vec<Rc<ClientRecord>> {
        let sees = |client: &ClientRecord| {
            self.user().is_operator() || client.activity.borrow().user == self.user
        };
        let all = self.front.clients.borrow();
        all.values()
            .filter(|client| {
                sees(client) && !client.caller.must_close.get() && filter.matches(client)
            })
            .cloned()
            .collect()
    }

    /// Closes connections, and returns their number. Their running commands may still take effect.
    fn kill(&self, filter: &ClientFilter<'_>) -> usize {
        let all = self.matching(filter);
        for client in &all {
            client.caller.request_close();
            // A blocking command ends by itself, after it has put back what it has taken.
            if let Some(task) = client.task.get().filter(|_| client.id != self.record.id) {
                client.caller.is_disconnected.set(true);
                if !client.caller.is_blocking() {
                    task.abort();
                }
            }
        }
        all.len()
    }

    fn unblock(&self, mut args: Args<'_>) -> CommandResult {
        let filter = ClientFilter { ids: Some(vec![args.integer()? as u64]), ..Default::default() };
        let reply = match args.option().as_deref() {
            None | Some("timeout") => Reply::NullArray,
            Some("error") => {
                Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".to_owned())
            }
            Some(_) => return Err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
        };
        let blocked = self.matching(&filter).pop().filter(|client| client.caller.is_blocking());
        if let Some(client) = &blocked {
            client.caller.unblocked.replace(Some(reply));
            client.caller.signal.raise();
        }
        Ok(blocked.is_some().into())
    }
}
