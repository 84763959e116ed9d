//! A sandboxed interpreter: Luau, which is Lua 5.1 that can be interrupted anywhere, also in a pattern.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Instant;

use bytes::Bytes;
use foldhash::HashMap;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{
    Function, IntoLuaMulti, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Thread, Value,
    VmState,
};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::clock::ScriptClock;
use super::overruns::{NO_MEMORY, Overrun, exceed, note_failure};
use super::{
    Script, dialect, expressions, interrupts, json, json_parser, message_pack, structs, values,
};
use crate::core::CommandFault;
use crate::data::{CommandResult, FixedLimit};
use crate::limits::{MAX_LIBRARY_STEPS, MAX_SCRIPT, TIME_SLICE};
use crate::protocol::{Protocol, Reply, Request};

/// Memory use after a script above which an interpreter is not reused.
const MAX_REUSED_BYTES: usize = 4 << 20;
/// Maximum bytecode size of the scripts that an interpreter keeps loaded.
const MAX_LOADED_BYTES: usize = 128 << 10;
/// Errors show at most this many bytes of the name of a loaded text.
const MAX_CHUNK_NAME: usize = 80;

/// The files that make the globals of scripts. Each gets a table of helpers, and may add to it.
static LIBRARY: LazyLock<[Vec<u8>; 7]> = LazyLock::new(|| {
    let texts = [
        include_str!("strings.lua"),
        include_str!("tables.lua"),
        include_str!("numbers.lua"),
        include_str!("runtime.lua"),
        include_str!("coroutines.lua"),
        include_str!("json.lua"),
        include_str!("library.lua"),
    ];
    texts.map(|text| Compiler::new().compile(text).expect("the library is valid"))
});

/// Why a script has not returned.
#[derive(Debug)]
pub(super) enum ScriptError {
    /// The text of an error reply, and its line in the script.
    Raised(String, i64),
    Overran(Overrun),
}

/// Where a script has stopped.
#[derive(Debug)]
pub(super) enum ScriptProgress {
    Calls(CommandResult<Request>),
    /// The script asks whether its user may run this command.
    ChecksRights(CommandResult<Request>),
    /// The script's time slice has ended.
    Pauses,
    Returns(Reply),
}

/// A sandboxed state of Lua, which runs one script at a time.
#[derive(Debug)]
pub(super) struct Interpreter {
    lua: Lua,
    /// The function of `library.lua` that runs a script.
    run: Function,
    /// The loaded scripts by digest. Loading a long script takes longer than running it.
    loaded: RefCell<HashMap<String, Function>>,
    loaded_bytes: Cell<usize>,
    /// When the running script must pause.
    turn: Rc<Cell<Option<Instant>>>,
    pub(super) clock: Rc<ScriptClock>,
    /// The protocol that the running script has chosen with `redis.setresp`.
    protocol: Rc<Cell<Protocol>>,
}

/// A script that has begun.
pub(super) struct ScriptRun<'i> {
    interpreter: &'i Interpreter,
    thread: Thread,
    script: Option<Function>,
}

impl From<mlua::Error> for ScriptError {
    fn from(error: mlua::Error) -> Self {
        match message(&error) {
            text if text == NO_MEMORY => Self::Overran(Overrun::Memory),
            text => Self::Raised(format!("ERR {text}"), 0),
        }
    }
}

fn message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::MemoryError(_) => NO_MEMORY.to_owned(),
        mlua::Error::CallbackError { cause, .. } => message(cause),
        mlua::Error::RuntimeError(text) | mlua::Error::SyntaxError { message: text, .. } => {
            text.clone()
        }
        other => other.to_string(),
    }
}

/// Compiles a text to bytecode that still lacks its interrupts.
///
/// The optimiser is off, because it changes results. It treats a table as constant although a metamethod
/// changes it, shares one closure among all runs of a `function`, and computes `x ^ 3` as a product.
fn translate(text: &[u8]) -> mlua::Result<Vec<u8>> {
    let compiler = Compiler::new().set_optimization_level(0);
    // Before the first statement, a comment such as `--!optimize 2` would turn the optimiser on.
    let compile = |text: &[u8]| compiler.compile([b"do end ", text].concat());
    let text = dialect::rewrite(text);
    // This finds the errors of the script itself, which the inserted calls could hide or garble.
    compile(&text)?;
    // Each inserted call takes a register, so a function at Luau's limits can fail here.
    compile(&expressions::rewrite(&text)).map_err(|error| {
        mlua::Error::runtime(format!(
            "{}, in the script as Ramkeep adapts it to Lua 5.1; use fewer locals or shorter expressions there",
            message(&error)
        ))
    })
}

pub(super) fn compile(text: &[u8]) -> CommandResult<Vec<u8>> {
    let bytecode = translate(text).map_err(|error| {
        format!("Error compiling script (new function): user_script:{}", message(&error))
    })?;
    interrupts::insert(&bytecode)
}

/// `loadstring`. The text is always compiled as a script is, so bytecode is a syntax error.
fn load_text(lua: &Lua, arguments: MultiValue) -> mlua::Result<MultiValue> {
    let (text, name) = lua.unpack_multi::<(LuaString, LuaString)>(arguments)?;
    let refuse = |why: String| (Value::Nil, why).into_lua_multi(lua);
    if text.as_bytes().len() > MAX_SCRIPT {
        return Err(exceed(lua, FixedLimit::Script));
    }
    let name = chunk_name(&name.as_bytes());
    let bytecode = match translate(&text.as_bytes()).map(|plain| interrupts::insert(&plain)) {
        Ok(Ok(bytecode)) => bytecode,
        Ok(Err(stop)) => return refuse(CommandFault::from(stop).text()),
        Err(error) => return refuse(format!("{name}:{}", message(&error))),
    };
    let chunk = lua.load(&bytecode).set_name(format!("={name}"));
    chunk.set_mode(ChunkMode::Binary).into_function()?.into_lua_multi(lua)
}

/// The name of a loaded text, as Lua 5.1 shows it in errors.
fn chunk_name(given: &[u8]) -> String {
    let len =
        given.iter().take(MAX_CHUNK_NAME).take_while(|byte| !b"\0\r\n".contains(byte)).count();
    let line = String::from_utf8_lossy(&given[..len]);
    match line.strip_prefix(['=', '@']) {
        Some(name) => name.to_owned(),
        None if len < given.len() => format!("[string \"{line}...\"]"),
        None => format!("[string \"{line}\"]"),
    }
}

/// A function for `library.lua`. It returns whether it has succeeded, and then its results or its error.
fn helper(
    lua: &Lua,
    work: impl Fn(&Lua, MultiValue) -> mlua::Result<MultiValue> + 'static,
) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments| match work(lua, arguments) {
        Ok(results) => (true, results).into_lua_multi(lua),
        Err(error) => {
            let text = message(&error);
            if text == NO_MEMORY {
                // What a decoder has made so far would leave no memory to raise the error.
                lua.gc_collect()?;
            }
            (false, text).into_lua_multi(lua)
        }
    })
}

fn helpers(lua: &Lua) -> mlua::Result<Table> {
    let all = lua.create_table_from([
        ("sha1hex", lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?),
        ("json_encode", helper(lua, json::encode)?),
        ("json_decode", helper(lua, json_parser::decode)?),
        ("message_pack", helper(lua, message_pack::pack)?),
        ("message_unpack", helper(lua, message_pack::unpack)?),
        ("message_unpack_limit", helper(lua, message_pack::unpack_limit)?),
        ("load_text", helper(lua, load_text)?),
        ("struct_pack", helper(lua, structs::pack)?),
        ("struct_unpack", helper(lua, structs::unpack)?),
        ("struct_size", helper(lua, structs::size)?),
    ])?;
    let note = |lua: &Lua, failure: Value| {
        note_failure(lua, &failure);
        Ok(())
    };
    all.raw_set("note_failure", lua.create_function(note)?)?;
    all.raw_set("null", Value::NULL)?;
    all.raw_set("most_steps", MAX_LIBRARY_STEPS as f64)?;
    all.raw_set("max_script", MAX_SCRIPT as f64)?;
    Ok(all)
}

pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

impl Interpreter {
    pub(super) fn new(memory: usize) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE
            | StdLib::STRING
            | StdLib::MATH
            | StdLib::BIT
            | StdLib::COROUTINE
            | StdLib::DEBUG;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let turn = Rc::new(Cell::new(None));
        let clock = Rc::new(ScriptClock::default());
        lua.set_app_data(clock.clone());
        let protocol = Rc::new(Cell::new(Protocol::Resp2));
        let chosen = protocol.clone();
        let choose = move |_: &Lua, is_resp3| {
            chosen.set(if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 });
            Ok(())
        };
        let shared = helpers(&lua)?;
        shared.raw_set("choose_resp3", lua.create_function(choose)?)?;
        let extended = turn.clone();
        let begin_turn = move |_: &Lua, ()| {
            extended.set(Some(Instant::now() + TIME_SLICE));
            Ok(())
        };
        shared.raw_set("begin_turn", lua.create_function(begin_turn)?)?;
        let mut returned = Value::Nil;
        for bytecode in &*LIBRARY {
            let chunk = lua.load(bytecode).set_name("=library").set_mode(ChunkMode::Binary);
            returned = chunk.call(&shared)?;
        }
        let run = lua.unpack(returned)?;
        let turn_ends = turn.clone();
        let watched = clock.clone();
        lua.set_interrupt(move |_| match (turn_ends.get(), Instant::now()) {
            (Some(_), now) if watched.is_over(now) => Err(values::timeout_error()),
            (Some(turn), now) if now >= turn => Ok(VmState::Yield),
            _ => Ok(VmState::Continue),
        });
        lua.set_memory_limit(lua.used_memory() + memory)?;
        Ok(Self {
            lua,
            run,
            loaded: RefCell::default(),
            loaded_bytes: Cell::new(0),
            turn,
            clock,
            protocol,
        })
    }

    /// The interpreter's memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.lua.used_memory()
    }

    fn set_arguments(&self, all: [Option<Table>; 2]) -> mlua::Result<()> {
        let globals = self.lua.globals();
        globals.set_readonly(false);
        let set = ["KEYS", "ARGV"]
            .into_iter()
            .zip(all)
            .try_for_each(|(name, table)| globals.raw_set(name, table));
        globals.set_readonly(true);
        set
    }

    fn function_of(&self, script: &Script) -> mlua::Result<Function> {
        let mut loaded = self.loaded.borrow_mut();
        if let Some(function) = loaded.get(&script.sha) {
            return Ok(function.clone());
        }
        let chunk = self.lua.load(&script.bytecode).set_name("=user_script");
        let function = chunk.set_mode(ChunkMode::Binary).into_function()?;
        loaded.insert(script.sha.clone(), function.clone());
        self.loaded_bytes.update(|bytes| bytes + script.bytecode.len());
        if self.loaded_bytes.get() > MAX_LOADED_BYTES {
            loaded.clear();
            self.loaded_bytes.set(0);
        }
        Ok(function)
    }

    pub(super) fn begin(
        &self,
        script: &Script,
        keys: &[Bytes],
        arguments: &[Bytes],
    ) -> Result<ScriptRun<'_>, ScriptError> {
        let table = |words: &[Bytes]| {
            self.lua.create_sequence_from(words.iter().map(LuaString::wrap)).map(Some)
        };
        self.set_arguments([table(keys)?, table(arguments)?])?;
        self.protocol.set(Protocol::Resp2);
        let script = self.function_of(script)?;
        Ok(ScriptRun {
            interpreter: self,
            thread: self.lua.create_thread(self.run.clone())?,
            script: Some(script),
        })
    }

    /// Resets the interpreter for reuse, or returns `None` if it must be discarded.
    pub(super) fn cleared(self) -> Option<Self> {
        (self.set_arguments([None, None]).is_ok() && self.lua.used_memory() < MAX_REUSED_BYTES)
            .then_some(self)
    }
}

impl ScriptRun<'_> {
    /// Resumes the script with the reply to its last call. It yields at the instant `turn`.
    pub(super) fn resume(
        &mut self,
        reply: Option<Reply>,
        turn: Instant,
    ) -> Result<ScriptProgress, ScriptError> {
        let Interpreter { lua, clock, protocol, .. } = self.interpreter;
        let reply = reply.map(|reply| values::to_lua(lua, reply, protocol.get())).transpose()?;
        self.interpreter.turn.set(Some(turn));
        let stopped: mlua::Result<(Value, Value, Value)> = match (self.script.take(), reply) {
            (Some(script), _) => self.thread.resume((script, fastrand::i32(..))),
            (_, Some(reply)) => self.thread.resume(reply),
            (None, None) => self.thread.resume(()),
        };
        self.interpreter.turn.set(None);
        // The clock decides and not the result, because a script can catch errors.
        if clock.is_over(Instant::now()) {
            return Err(ScriptError::Overran(clock.overrun()));
        }
        if self.thread.is_resumable() {
            let (Value::Table(words), count, checks_rights) = stopped? else {
                return Ok(ScriptProgress::Pauses);
            };
            let request = values::request(lua, &words, lua.unpack(count)?);
            return Ok(match checks_rights {
                Value::Boolean(true) => ScriptProgress::ChecksRights(request),
                _ => ScriptProgress::Calls(request),
            });
        }
        let (has_returned, result, line) = stopped?;
        match (lua.unpack(has_returned)?, result, lua.unpack::<Option<i64>>(line)?) {
            (true, value, _) => match values::reply(lua, &value, protocol.get()) {
                Err(_) if clock.is_over(Instant::now()) => {
                    Err(ScriptError::Overran(clock.overrun()))
                }
                reply => Ok(ScriptProgress::Returns(reply.unwrap_or_else(Reply::from))),
            },
            (false, text, line) => {
                let text = text.as_string().map(LuaString::to_string_lossy).unwrap_or_default();
                Err(match Overrun::of_error(text.as_bytes()) {
                    Some(overrun) => ScriptError::Overran(overrun),
                    None => ScriptError::Raised(text, line.unwrap_or(0)),
                })
            }
        }
    }
}
