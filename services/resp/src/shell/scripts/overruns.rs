//! The limits that end a script. Luau reports some of them as ordinary errors, which a script could catch
//! and ignore. So each function that catches errors shows them to [`note_failure`].

use std::rc::Rc;

use mlua::{Lua, Value};

use super::clock::ScriptClock;
use crate::data::FixedLimit;

/// The error that Luau raises at its memory limit.
pub(super) const NO_MEMORY: &str = "not enough memory";

/// The endings of the errors that stand for limits. The last two are from `strings.lua` and `coroutines.lua`.
const ERROR_ENDINGS: [(&str, Overrun); 5] = [
    (NO_MEMORY, Overrun::Memory),
    ("stack overflow", Overrun::Fixed(FixedLimit::ScriptStack)),
    ("pattern too complex", Overrun::Fixed(FixedLimit::ScriptStack)),
    ("steps; do it in pieces", Overrun::Fixed(FixedLimit::LibraryCall)),
    ("a command cannot be called here", Overrun::Fixed(FixedLimit::CallSite)),
];

/// The limit that a script has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overrun {
    Time,
    Memory,
    Fixed(FixedLimit),
}

impl Overrun {
    /// The limit that the text of an error stands for.
    pub(super) fn of_error(text: &[u8]) -> Option<Self> {
        let found = ERROR_ENDINGS.iter().find(|(ending, _)| text.ends_with(ending.as_bytes()));
        found.map(|(_, overrun)| *overrun)
    }

    /// Ends the running script at its next call or loop, even if it catches errors.
    fn stop_script(self, lua: &Lua) {
        lua.app_data_ref::<Rc<ScriptClock>>().expect("an interpreter has a clock").stop(self);
    }
}

/// Ends the running script, and returns an error that unwinds the calling function.
pub(super) fn exceed(lua: &Lua, limit: FixedLimit) -> mlua::Error {
    Overrun::Fixed(limit).stop_script(lua);
    mlua::Error::runtime(limit)
}

/// Ends the running script if an error that it has caught stands for a limit.
pub(super) fn note_failure(lua: &Lua, failure: &Value) {
    if let Some(overrun) = failure.as_string().and_then(|text| Overrun::of_error(&text.as_bytes()))
    {
        overrun.stop_script(lua);
    }
}
