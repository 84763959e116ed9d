//! `EVAL` and `SCRIPT`. A script is a coroutine that yields each of its commands to its transaction.
//!
//! # Invariants
//! 1. A script that overruns its time or its memory changes nothing.
//! 2. No script leaves anything in an interpreter that a later one could read: all tables that outlive
//!    it are read-only.

mod interpreter;
mod json;
mod message_pack;
mod values;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use foldhash::HashMap;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::sync::Semaphore;

use self::interpreter::{Interpreter, ScriptError, ScriptProgress};
use super::ClientHost;
use super::introspection::wrong_subcommand;
use crate::commands::{self, Args, Command, KeyEffect};
use crate::core::{CommandFault, Try};
use crate::data::{Ran, Stop};
use crate::limits::{MAX_CACHED_SCRIPTS, MAX_RUNNING_SCRIPTS, MAX_SCRIPT};
use crate::protocol::{Reply, Request};

/// After so long, a script lets the other connections run.
const TURN: Duration = Duration::from_millis(2);

/// What one run of a script may take.
#[derive(Clone, Copy, Debug)]
pub struct ScriptLimits {
    /// Its time, without its waits for the cluster.
    pub time: Duration,
    /// Bytes of its interpreter, and as many of its changes.
    pub memory: usize,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        Self {
            time: Duration::from_secs(1),
            memory: 64 << 20,
        }
    }
}

#[derive(Debug)]
struct Script {
    sha: String,
    bytecode: Vec<u8>,
    may_write: bool,
}

/// The scripts and interpreters of a front.
#[derive(Debug)]
pub(super) struct Scripts {
    limits: ScriptLimits,
    known: RefCell<HashMap<String, Rc<Script>>>,
    known_bytes: Cell<usize>,
    idle: RefCell<Vec<Interpreter>>,
    running: Semaphore,
}

fn sha1_hex(bytes: &[u8]) -> String {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

impl Scripts {
    pub(super) fn new(limits: ScriptLimits) -> Self {
        let running = Semaphore::new(MAX_RUNNING_SCRIPTS);
        Self {
            limits,
            known: RefCell::default(),
            known_bytes: Cell::new(0),
            idle: RefCell::default(),
            running,
        }
    }

    fn find(&self, sha: &[u8]) -> Option<Rc<Script>> {
        self.known
            .borrow()
            .get(&commands::shown(sha).to_ascii_lowercase())
            .cloned()
    }

    fn forget(&self) {
        self.known.take();
        self.known_bytes.set(0);
    }

    fn load(&self, text: &[u8]) -> Ran<Rc<Script>> {
        if text.len() > MAX_SCRIPT {
            return Err(format!("a script has at most {MAX_SCRIPT} bytes").into());
        }
        let sha = sha1_hex(text);
        if let Some(known) = self.find(sha.as_bytes()) {
            return Ok(known);
        }
        // The first line may have flags, as in `#!lua flags=no-writes`.
        let flags = text
            .split(|byte| *byte == b'\n')
            .next()
            .filter(|line| line.starts_with(b"#!"))
            .unwrap_or_default();
        let may_write = !String::from_utf8_lossy(flags).contains("no-writes");
        let script = Rc::new(Script {
            sha,
            bytecode: interpreter::compile(&text[flags.len()..])?,
            may_write,
        });
        let bytes = script.bytecode.len() + 2 * size_of::<Script>();
        if self.known_bytes.get() + bytes > MAX_CACHED_SCRIPTS {
            self.forget();
        }
        self.known_bytes.update(|known| known + bytes);
        self.known
            .borrow_mut()
            .insert(script.sha.clone(), script.clone());
        Ok(script)
    }

    /// `SCRIPT`.
    pub(super) fn command(&self, mut args: Args<'_>) -> Ran {
        let subcommand = args.option().unwrap_or_default();
        match (subcommand.as_str(), args.rest) {
            ("load", [text]) => Ok(self.load(text)?.sha.clone().into()),
            ("exists", all @ [_, ..]) => {
                Ok(Reply::list(all.iter().map(|sha| self.find(sha).is_some())))
            }
            ("flush", _) => {
                let _ = args.takes("sync") || args.takes("async");
                args.end().map(|()| self.forget()).map(|()| Reply::OK)
            }
            ("kill", []) => Err(Stop::Error(
                "NOTBUSY No scripts in execution right now.".to_owned(),
            )),
            _ => Err(wrong_subcommand(
                args.name,
                &subcommand,
                "EXISTS FLUSH KILL LOAD",
            )),
        }
    }

    /// The script of a request, its keys and its other arguments.
    fn named<'r>(&self, mut args: Args<'r>) -> Ran<(Rc<Script>, [&'r [Bytes]; 2])> {
        let (text, count) = (args.word()?, args.integer()?);
        let count = usize::try_from(count).map_err(|_| "Number of keys can't be negative")?;
        let (keys, others) = args
            .rest
            .split_at_checked(count)
            .ok_or("Number of keys can't be greater than number of args")?;
        let script = match args.name.starts_with("evalsha") {
            true => self.find(text).ok_or_else(|| {
                Stop::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned())
            })?,
            false => self.load(text)?,
        };
        Ok((script, [keys, others]))
    }
}

/// The command that a script calls.
fn called(request: &Request, may_write: bool) -> Ran<&'static Command> {
    let name = request
        .first()
        .ok_or("Please specify at least one argument for this redis lib call")?;
    let command = commands::of(request).map_err(|unknown| match commands::named(name) {
        Some(_) => "Wrong number of args calling Redis command from script".into(),
        None if commands::unsupported(name).is_some() => unknown,
        None => "Unknown Redis command called from script".into(),
    })?;
    match may_write || command.effect == KeyEffect::Reads {
        true => Ok(command),
        false => Err("Write commands are not allowed from read-only scripts.".into()),
    }
}

impl Try<'_, ClientHost> {
    /// Runs `EVAL` or one of its kin.
    pub(super) async fn script(
        &mut self,
        command: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        let scripts = &self.front.host.scripts;
        let (script, arguments) = match scripts.named(Args::new(command, request)) {
            Ok(named) => named,
            Err(stop) => return Ok(stop.into()),
        };
        let _running = scripts.running.acquire().await;
        let idle = scripts.idle.borrow_mut().pop();
        let interpreter = idle.map_or_else(|| Interpreter::new(scripts.limits.memory), Ok);
        let interpreter = interpreter
            .map_err(|error| CommandFault::Refused(format!("ERR cannot start Lua: {error}")))?;
        let (saved, db) = (self.keyspace.save(), self.keyspace.db);
        let may_write = script.may_write && command.effect != KeyEffect::Reads;
        let ran = self
            .drive(&interpreter, (&script, may_write), arguments)
            .await;
        self.keyspace.db = db;
        scripts.idle.borrow_mut().extend(interpreter.cleared());
        let (limits, sha) = (scripts.limits, &script.sha);
        let overrun = match ran? {
            Ok(reply) => return Ok(reply),
            Err(ScriptError::Raised(text, line)) => {
                return Ok(Reply::Error(format!(
                    "{text} script: {sha}, on @user_script:{line}."
                )));
            }
            Err(ScriptError::Time) => format!("{:?}; see --script-time", limits.time),
            Err(ScriptError::Memory) => format!("{} bytes; see --script-memory", limits.memory),
        };
        self.keyspace.restore(saved);
        Ok(Reply::Error(format!(
            "ERR script {sha} has changed nothing, because it takes more than {overrun}"
        )))
    }

    async fn drive(
        &mut self,
        interpreter: &Interpreter,
        (script, may_write): (&Script, bool),
        arguments: [&[Bytes]; 2],
    ) -> Result<Result<Reply, ScriptError>, CommandFault> {
        let (limits, changed) = (self.front.host.scripts.limits, self.keyspace.bytes().1);
        let (began, waited, mut turn) = (Instant::now(), self.waited, Instant::now() + TURN);
        let mut run = match interpreter.begin(&script.bytecode, arguments) {
            Ok(run) => run,
            Err(error) => return Ok(Err(error)),
        };
        let mut reply = None;
        loop {
            match run.resume(
                reply.take(),
                turn,
                began + limits.time + (self.waited - waited),
            ) {
                Ok(ScriptProgress::Calls(request)) => {
                    reply = Some(
                        match request
                            .and_then(|request| Ok((called(&request, may_write)?, request)))
                        {
                            Ok((command, request)) => self.command(command, &request).await?,
                            Err(stop) => stop.into(),
                        },
                    );
                }
                Ok(ScriptProgress::Pauses) => {
                    let paused = Instant::now();
                    tokio::task::yield_now().await;
                    (self.waited, turn) = (self.waited + paused.elapsed(), Instant::now() + TURN);
                }
                Ok(ScriptProgress::Returns(reply)) => return Ok(Ok(reply)),
                Err(error) => return Ok(Err(error)),
            }
            if self.keyspace.bytes().1 > changed + limits.memory {
                return Ok(Err(ScriptError::Memory));
            }
        }
    }
}
