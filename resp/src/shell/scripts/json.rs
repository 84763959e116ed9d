//! `cjson.encode` and `cjson.decode`. A string of Lua need not be UTF-8, so the encoder is this file's.

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use super::values::{ValueBudget, as_array, number};
use crate::limits::MAX_REQUEST;
use crate::protocol::numbers::rounded_text;

/// The digits that cjson gives a number.
const DIGITS: usize = 14;
/// Bytes of a text to decode. Its tree takes up to 16 times as many outside the interpreter.
pub(super) const MAX_DECODED: usize = MAX_REQUEST / 4;

pub(super) fn encode(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let mut out = Vec::new();
    write(
        &lua.unpack_multi(arguments)?,
        &mut out,
        &mut ValueBudget::new(),
        0,
    )?;
    lua.create_string(out)?.into_lua_multi(lua)
}

fn write_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match b"\"\\/\x08\x0c\n\r\t"
            .iter()
            .position(|special| special == byte)
        {
            Some(at) => out.extend([b'\\', b"\"\\/bfnrt"[at]]),
            None if byte.is_ascii_control() => out.extend(format!("\\u{byte:04x}").bytes()),
            None => out.push(*byte),
        }
    }
    out.push(b'"');
}

fn write(value: &Value, out: &mut Vec<u8>, budget: &mut ValueBudget, depth: usize) -> Result<()> {
    budget.spend(value, depth)?;
    match (value, number(value)) {
        (_, Some(number)) if number.is_finite() => out.extend(rounded_text(number, DIGITS).bytes()),
        (_, Some(_)) => {
            return Err(Error::runtime(
                "Cannot serialise number: must not be NaN or Inf",
            ));
        }
        (Value::String(text), _) => write_text(&text.as_bytes(), out),
        (Value::Boolean(is_so), _) => out.extend(is_so.to_string().bytes()),
        (Value::Table(table), _) => write_table(table, out, budget, depth + 1)?,
        _ if value.is_nil() || value.is_null() => out.extend(b"null"),
        _ => {
            return Err(Error::runtime(format!(
                "Cannot serialise {}: type not supported",
                value.type_name()
            )));
        }
    }
    Ok(())
}

fn write_table(
    table: &Table,
    out: &mut Vec<u8>,
    budget: &mut ValueBudget,
    depth: usize,
) -> Result<()> {
    if let Some((len @ 1.., count)) = as_array(table)? {
        if len > (2 * count).max(10) {
            return Err(Error::runtime(
                "Cannot serialise table: excessively sparse array",
            ));
        }
        for at in 1..=len {
            out.push(if at == 1 { b'[' } else { b',' });
            write(&table.raw_get(at)?, out, budget, depth)?;
        }
        out.push(b']');
        return Ok(());
    }
    out.push(b'{');
    for (at, pair) in table.pairs::<Value, Value>().enumerate() {
        let (name, value) = pair?;
        budget.spend(&name, depth)?;
        out.extend((at > 0).then_some(b','));
        match (&name, number(&name)) {
            (Value::String(text), _) => write_text(&text.as_bytes(), out),
            (_, Some(number)) => write_text(rounded_text(number, DIGITS).as_bytes(), out),
            _ => {
                return Err(Error::runtime(
                    "Cannot serialise table: a key must be a number or string",
                ));
            }
        }
        out.push(b':');
        write(&value, out, budget, depth)?;
    }
    out.push(b'}');
    Ok(())
}

/// The one argument of a decoder.
pub(super) fn text_to_decode(lua: &Lua, arguments: MultiValue) -> Result<LuaString> {
    let text: LuaString = lua.unpack_multi(arguments)?;
    let fits = text.as_bytes().len() <= MAX_DECODED;
    fits.then_some(text)
        .ok_or_else(|| Error::runtime(format!("a text to decode has at most {MAX_DECODED} bytes")))
}

pub(super) fn decode(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let parsed = serde_json::from_slice(&text_to_decode(lua, arguments)?.as_bytes());
    to_lua(lua, parsed.map_err(Error::runtime)?)?.into_lua_multi(lua)
}

fn to_lua(lua: &Lua, json: serde_json::Value) -> Result<Value> {
    use serde_json::Value as Json;
    Ok(match json {
        Json::Null => Value::NULL,
        Json::Bool(is_so) => Value::Boolean(is_so),
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            items
                .into_iter()
                .try_for_each(|item| table.raw_push(to_lua(lua, item)?))?;
            Value::Table(table)
        }
        Json::Object(fields) => {
            let table = lua.create_table_with_capacity(0, fields.len())?;
            fields
                .into_iter()
                .try_for_each(|(name, value)| table.raw_set(name, to_lua(lua, value)?))?;
            Value::Table(table)
        }
    })
}
