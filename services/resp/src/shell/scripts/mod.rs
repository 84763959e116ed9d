//! `EVAL` and `SCRIPT`. A script is a coroutine that yields each of its commands to its transaction.
//!
//! # Invariants
//! 1. A script that exceeds a limit changes nothing, and neither does its `MULTI`.
//! 2. No script leaves anything in an interpreter that a later one could read: all tables that outlive
//!    it are read-only.
//! 3. No script waits for another. Interpreters are charged to attempts, which bounds their number.

mod bytecode;
mod clock;
mod dialect;
mod expressions;
mod interpreter;
mod interrupts;
mod json;
mod json_parser;
mod json_settings;
mod message_pack;
mod overruns;
mod rights;
mod running;
mod shebang;
mod structs;
mod values;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;

use self::interpreter::{Interpreter, sha1_hex};
use self::shebang::DeclaredWrites;
use crate::commands::{self, Args, Command, KeyEffect, Runner, ScriptSource, wrong_subcommand};
use crate::data::{CommandResult, FixedLimit, Stop};
use crate::limits::{MAX_CACHED_SCRIPTS, MAX_IDLE_INTERPRETERS, MAX_SCRIPT};
use crate::protocol::Reply;

/// The limits of one run of a script.
#[derive(Clone, Copy, Debug)]
pub struct ScriptLimits {
    /// The CPU time of the script and of the commands that it calls.
    pub time: Duration,
    /// Bytes of its interpreter, and as many of its changes.
    pub memory: usize,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        Self { time: Duration::from_secs(5), memory: 256 << 20 }
    }
}

#[derive(Debug)]
struct Script {
    sha: String,
    bytecode: Vec<u8>,
    writes: DeclaredWrites,
}

/// A script, as a request names it.
struct ScriptCall<'r> {
    script: Rc<Script>,
    keys: &'r [Bytes],
    arguments: &'r [Bytes],
    may_write: bool,
}

/// The scripts and interpreters of a front.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    limits: ScriptLimits,
    known: RefCell<HashMap<String, Rc<Script>>>,
    known_bytes: Cell<usize>,
    idle: RefCell<Vec<Interpreter>>,
    idle_bytes: Cell<usize>,
}

impl Scripts {
    pub(super) fn new(limits: ScriptLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    fn take_interpreter(&self) -> mlua::Result<Interpreter> {
        let Some(idle) = self.idle.borrow_mut().pop() else {
            return Interpreter::new(self.limits.memory);
        };
        self.idle_bytes.update(|bytes| bytes - idle.bytes());
        Ok(idle)
    }

    fn return_interpreter(&self, interpreter: Interpreter) {
        if let Some(idle) = interpreter.cleared()
            && self.idle_bytes.get() + idle.bytes() <= MAX_IDLE_INTERPRETERS
        {
            self.idle_bytes.update(|bytes| bytes + idle.bytes());
            self.idle.borrow_mut().push(idle);
        }
    }

    fn find(&self, sha: &[u8]) -> Option<Rc<Script>> {
        self.known.borrow().get(&commands::excerpt(sha).to_ascii_lowercase()).cloned()
    }

    fn flush(&self) {
        self.known.take();
        self.known_bytes.set(0);
    }

    fn load(&self, text: &[u8]) -> CommandResult<Rc<Script>> {
        FixedLimit::Script.check(text.len(), MAX_SCRIPT)?;
        let sha = sha1_hex(text);
        if let Some(known) = self.find(sha.as_bytes()) {
            return Ok(known);
        }
        let (writes, body) = shebang::parse(text)?;
        let script = Rc::new(Script { sha, bytecode: interpreter::compile(body)?, writes });
        let bytes = script.bytecode.len() + 2 * size_of::<Script>();
        if self.known_bytes.get() + bytes > MAX_CACHED_SCRIPTS {
            self.flush();
        }
        self.known_bytes.update(|known| known + bytes);
        self.known.borrow_mut().insert(script.sha.clone(), script.clone());
        Ok(script)
    }

    /// `SCRIPT`.
    pub(super) fn command(&self, mut args: Args<'_>) -> CommandResult {
        let subcommand = args.option().unwrap_or_default();
        match (subcommand.as_str(), args.rest) {
            ("load", [text]) => Ok(self.load(text)?.sha.clone().into()),
            ("exists", all @ [_, ..]) => {
                Ok(Reply::list(all.iter().map(|sha| self.find(sha).is_some())))
            }
            ("flush", _) => {
                let _ = args.takes("sync") || args.takes("async");
                args.end()?;
                self.flush();
                Ok(Reply::OK)
            }
            ("kill", []) => {
                Err(Stop::Error("NOTBUSY No scripts in execution right now.".to_owned()))
            }
            _ => Err(wrong_subcommand(args.name, &subcommand, "EXISTS FLUSH KILL LOAD")),
        }
    }

    /// The script of a request, its keys and its other arguments.
    fn call_of<'r>(
        &self,
        command: &Command,
        request: &'r [Bytes],
    ) -> CommandResult<ScriptCall<'r>> {
        let mut args = Args::new(command.name, request);
        let text = args.word()?;
        let count = args.integer()?;
        let count = usize::try_from(count).map_err(|_| "Number of keys can't be negative")?;
        let (keys, arguments) = args
            .rest
            .split_at_checked(count)
            .ok_or("Number of keys can't be greater than number of args")?;
        let script = match command.runner {
            Runner::Script(ScriptSource::Digest) => self.find(text).ok_or_else(|| {
                Stop::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned())
            })?,
            _ => self.load(text)?,
        };
        let may_write =
            command.effect != KeyEffect::Reads && script.writes == DeclaredWrites::Allowed;
        Ok(ScriptCall { script, keys, arguments, may_write })
    }
}
