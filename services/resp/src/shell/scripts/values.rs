//! Converts between replies and Lua values, by the rules of Redis.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use mlua::{IntoLua, Lua, LuaString, MultiValue, Table, Value};

use super::clock::ScriptClock;
use super::overruns::{Overrun, exceed};
use crate::data::{CommandResult, FixedLimit, Stop};
use crate::limits::{MAX_DEPTH, MAX_GENERATED_REPLY, MAX_STRING, WORD_BYTES};
use crate::protocol::numbers::{float_text, rounded_text};
use crate::protocol::{Protocol, Reply, Request};

/// The digits that Lua 5.1 and cjson give a number.
pub(super) const DIGITS: usize = 14;
/// The digits of a number that is passed to a command.
const ARGUMENT_DIGITS: usize = 17;
/// Results of one call, as Lua 5.1 allows.
pub(super) const MAX_RESULTS: usize = 8_000;

/// The budget for converting a Lua value. Tables can contain themselves, or one string many times.
#[derive(Debug)]
pub(super) struct ValueBudget {
    bytes: usize,
    /// The script's clock. Iterating over a table takes time in proportion to its peak size.
    clock: Rc<ScriptClock>,
}

pub(super) fn timeout_error() -> mlua::Error {
    mlua::Error::runtime("the script's time is over")
}

impl ValueBudget {
    pub(super) fn new(lua: &Lua) -> Self {
        let clock = lua.app_data_ref::<Rc<ScriptClock>>();
        Self {
            bytes: MAX_GENERATED_REPLY,
            clock: Rc::clone(&clock.expect("an interpreter has a clock")),
        }
    }

    /// Charges a value at nesting level `depth`, excluding the values in it.
    pub(super) fn spend(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        if value.is_table() && self.clock.is_over(Instant::now()) {
            return Err(timeout_error());
        }
        let bytes = WORD_BYTES + value.as_string().map_or(0, |text| text.as_bytes().len());
        self.spend_bytes(bytes, depth)
    }

    pub(super) fn spend_bytes(&mut self, bytes: usize, depth: usize) -> mlua::Result<()> {
        self.bytes =
            self.bytes.checked_sub(bytes).filter(|_| depth <= MAX_DEPTH).ok_or_else(|| {
                self.clock.stop(Overrun::Fixed(FixedLimit::ScriptValue));
                mlua::Error::runtime(FixedLimit::ScriptValue)
            })?;
        Ok(())
    }
}

/// The value as a float, if it is a number.
pub(super) fn number(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_integer().map(|whole| whole as f64))
}

/// The whole part of a number. One that does not fit becomes the least integer, as in Redis on x86-64.
pub(super) fn truncated(number: f64) -> i64 {
    if number < 2_f64.powi(63) { number as i64 } else { i64::MIN }
}

/// A string, or the text of a number.
pub(super) fn as_text(lua: &Lua, value: Value) -> mlua::Result<LuaString> {
    match number(&value) {
        Some(number) => lua.create_string(rounded_text(number, DIGITS)),
        None => lua.unpack(value),
    }
}

/// The one argument of a decoder.
pub(super) fn text_to_decode(lua: &Lua, arguments: MultiValue) -> mlua::Result<LuaString> {
    let text = as_text(lua, lua.unpack_multi(arguments)?)?;
    let fits = text.as_bytes().len() <= MAX_STRING;
    fits.then_some(text).ok_or_else(|| exceed(lua, FixedLimit::DecodedText))
}

fn nested(pairs: Vec<(Reply, Reply)>) -> Reply {
    Reply::list(pairs.into_iter().map(|pair| Reply::list(<[_; 2]>::from(pair))))
}

pub(super) fn to_lua(lua: &Lua, reply: Reply, protocol: Protocol) -> mlua::Result<Value> {
    let is_resp3 = protocol == Protocol::Resp3;
    let each = |item| to_lua(lua, item, protocol);
    let wrapped =
        |name: &str, value: Value| lua.create_table_from([(name, value)]).map(Value::Table);
    let filled = |pairs: &mut dyn Iterator<Item = (Reply, Reply)>| {
        let table = lua.create_table()?;
        for (name, value) in pairs {
            table.raw_set(each(name)?, each(value)?)?;
        }
        mlua::Result::Ok(Value::Table(table))
    };
    match reply {
        Reply::Status(text) => wrapped("ok", text.into_lua(lua)?),
        Reply::Error(text) => wrapped("err", text.into_lua(lua)?),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) => lua.create_string(&bytes).map(Value::String),
        Reply::Text(text) => each(Reply::Verbatim(*b"txt", text.into())),
        Reply::Verbatim(format, text) if is_resp3 => {
            let fields = [("format", &format[..]), ("string", &text[..])];
            let table =
                lua.create_table_from(fields.map(|(name, bytes)| (name, LuaString::wrap(bytes))))?;
            wrapped("verbatim_string", Value::Table(table))
        }
        Reply::Verbatim(_, text) => each(text.into()),
        Reply::BigNumber(digits) => digits.into_lua(lua),
        Reply::Double(number) if is_resp3 => wrapped("double", Value::Number(number)),
        Reply::Double(number) => float_text(number).into_lua(lua),
        Reply::Boolean(is_so) => Ok(Value::Boolean(is_so)),
        Reply::Null | Reply::NullArray => {
            Ok(if is_resp3 { Value::Nil } else { Value::Boolean(false) })
        }
        Reply::Keyed(pairs) if is_resp3 => each(Reply::Map(pairs)),
        Reply::Map(pairs) if is_resp3 => wrapped("map", filled(&mut pairs.into_iter())?),
        Reply::Set(items) if is_resp3 => {
            wrapped("set", filled(&mut items.into_iter().map(|item| (item, Reply::Boolean(true))))?)
        }
        Reply::Pairs(pairs) if is_resp3 => each(nested(pairs)),
        Reply::Keyed(pairs) => each(nested(pairs)),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            each(Reply::list(pairs.into_iter().flat_map(<[_; 2]>::from)))
        }
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (at, item) in (1_usize..).zip(items) {
                table.raw_set(at, each(item)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

fn stop(error: mlua::Error) -> Stop {
    match error {
        mlua::Error::RuntimeError(text) => text.into(),
        other => other.to_string().into(),
    }
}

/// The arguments of `redis.call`.
pub(super) fn request(lua: &Lua, words: &Table, count: usize) -> CommandResult<Request> {
    let mut budget = ValueBudget::new(lua);
    let mut request = Vec::with_capacity(count);
    for at in 1..=count {
        request.push(match words.raw_get::<Value>(at).map_err(stop)? {
            Value::String(text) => {
                let text = text.as_bytes();
                budget.spend_bytes(WORD_BYTES + text.len(), 0).map_err(stop)?;
                Bytes::copy_from_slice(&text)
            }
            other => {
                budget.spend(&other, 0).map_err(stop)?;
                let number = number(&other)
                    .ok_or("Lua redis lib command arguments must be strings or integers")?;
                rounded_text(number, ARGUMENT_DIGITS).into()
            }
        });
    }
    Ok(request)
}

/// Converts a script's return value to a reply.
pub(super) fn reply(lua: &Lua, value: &Value, protocol: Protocol) -> CommandResult {
    reply_below(value, protocol, &mut ValueBudget::new(lua), 0).map_err(stop)
}

fn reply_below(
    value: &Value,
    protocol: Protocol,
    budget: &mut ValueBudget,
    depth: usize,
) -> mlua::Result<Reply> {
    budget.spend(value, depth)?;
    let table = match value {
        Value::Table(table) => table,
        Value::String(text) => return Ok(Bytes::copy_from_slice(&text.as_bytes()).into()),
        Value::Boolean(is_so) if protocol == Protocol::Resp3 => return Ok(Reply::Boolean(*is_so)),
        Value::Boolean(true) => return Ok(Reply::Integer(1)),
        other => return Ok(number(other).map(truncated).into()),
    };
    for name in ["err", "ok", "double", "big_number", "verbatim_string", "map", "set"] {
        let field = table.raw_get::<Value>(name)?;
        if !field.is_nil() {
            budget.spend(&field, depth)?;
        }
        match (name, &field, number(&field)) {
            ("err", Value::String(text), _) => return Ok(Reply::Error(text.to_string_lossy())),
            ("ok", Value::String(text), _) => {
                return Ok(Reply::Status(text.to_string_lossy().into()));
            }
            ("double", _, Some(number)) => return Ok(number.into()),
            ("big_number", Value::String(digits), _) => {
                return Ok(Reply::BigNumber(digits.to_string_lossy().replace(['\r', '\n'], " ")));
            }
            ("verbatim_string", Value::Table(inner), _) => {
                if let (Value::String(name), Value::String(text)) =
                    (inner.raw_get("format")?, inner.raw_get("string")?)
                {
                    budget.spend_bytes(text.as_bytes().len(), depth)?;
                    let format = [0, 1, 2].map(|at| *name.as_bytes().get(at).unwrap_or(&b' '));
                    return Ok(Reply::Verbatim(format, Bytes::copy_from_slice(&text.as_bytes())));
                }
            }
            ("map" | "set", Value::Table(inner), _) => {
                let mut below = |value| reply_below(&value, protocol, budget, depth + 1);
                let pairs = inner
                    .pairs()
                    .map(|pair| pair.and_then(|(name, value)| Ok((below(name)?, below(value)?))));
                let pairs = pairs.collect::<mlua::Result<Vec<_>>>()?;
                return Ok(match name {
                    "map" => Reply::Map(pairs),
                    _ => Reply::Set(pairs.into_iter().map(|(member, _)| member).collect()),
                });
            }
            _ => {}
        }
    }
    let items =
        table.sequence_values().map(|item| reply_below(&item?, protocol, budget, depth + 1));
    items.collect::<mlua::Result<_>>().map(Reply::Array)
}

/// The length of a table whose keys are all positive integers, and how many keys it has.
pub(super) fn as_array(table: &Table) -> mlua::Result<Option<(usize, usize)>> {
    let mut last = 0;
    let mut count = 0;
    for pair in table.pairs::<Value, Value>() {
        match number(&pair?.0).filter(|key| *key >= 1.0 && key.fract() == 0.0) {
            Some(key) => {
                last = last.max(key as usize);
                count += 1;
            }
            None => return Ok(None),
        }
    }
    Ok(Some((last, count)))
}
