//! `cjson.encode` and `cjson.decode`. A string of Lua need not be UTF-8, so the encoder is this file's.

use std::cell::Cell;
use std::fmt;

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::values::{ValueBudget, as_array, number};
use crate::limits::MAX_REQUEST;
use crate::protocol::numbers::rounded_text;

/// The digits that cjson gives a number.
const DIGITS: usize = 14;
/// Bytes of a text to decode.
pub(super) const MAX_DECODED: usize = MAX_REQUEST / 4;

pub(super) fn encode(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let mut out = Vec::new();
    write(&lua.unpack_multi(arguments)?, &mut out, &mut ValueBudget::new(lua), 0)?;
    lua.create_string(out)?.into_lua_multi(lua)
}

fn write_text(text: &[u8], out: &mut Vec<u8>, budget: &mut ValueBudget) -> Result<()> {
    out.push(b'"');
    for byte in text {
        let letter = match byte {
            b'"' | b'\\' | b'/' => *byte,
            b'\x08' => b'b',
            b'\x0c' => b'f',
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            _ if byte.is_ascii_control() => b'u',
            _ => {
                out.push(*byte);
                continue;
            }
        };
        let plain = out.len() + 1;
        out.extend([b'\\', letter]);
        if letter == b'u' {
            let digits = [0, 0, byte >> 4, byte & 15];
            out.extend(digits.map(|digit| b"0123456789abcdef"[usize::from(digit)]));
        }
        budget.spend_bytes(out.len() - plain, 0)?;
    }
    out.push(b'"');
    Ok(())
}

fn write(value: &Value, out: &mut Vec<u8>, budget: &mut ValueBudget, depth: usize) -> Result<()> {
    budget.spend(value, depth)?;
    match (value, number(value)) {
        (_, Some(number)) if number.is_finite() => out.extend(rounded_text(number, DIGITS).bytes()),
        (_, Some(_)) => {
            return Err(Error::runtime("Cannot serialise number: must not be NaN or Inf"));
        }
        (Value::String(text), _) => write_text(&text.as_bytes(), out, budget)?,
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
            return Err(Error::runtime("Cannot serialise table: excessively sparse array"));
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
            (Value::String(text), _) => write_text(&text.as_bytes(), out, budget)?,
            (_, Some(number)) => write_text(rounded_text(number, DIGITS).as_bytes(), out, budget)?,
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
    let text = text_to_decode(lua, arguments)?;
    let bytes = text.as_bytes();
    let mut parser = serde_json::Deserializer::from_slice(&bytes);
    let failure = Cell::new(None);
    let builder = ValueBuilder { lua, failure: &failure };
    let parsed = builder.deserialize(&mut parser);
    match parsed.and_then(|value| parser.end().map(|()| value)) {
        Ok(value) => value.into_lua_multi(lua),
        Err(error) => Err(failure.take().unwrap_or_else(|| Error::runtime(error))),
    }
}

/// Makes values of Lua while the text is parsed, so that all of them count for the script's memory.
#[derive(Clone, Copy)]
struct ValueBuilder<'a> {
    lua: &'a Lua,
    /// The error of Lua that has ended the parsing.
    failure: &'a Cell<Option<Error>>,
}

type SerdeResult<T, E> = std::result::Result<T, E>;

impl ValueBuilder<'_> {
    fn checked<T, E: de::Error>(self, result: Result<T>) -> SerdeResult<T, E> {
        result.map_err(|error| {
            self.failure.set(Some(error));
            E::custom("Lua has failed")
        })
    }
}

impl<'de> DeserializeSeed<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> SerdeResult<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> SerdeResult<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, is_so: bool) -> SerdeResult<Value, E> {
        Ok(Value::Boolean(is_so))
    }

    fn visit_i64<E>(self, number: i64) -> SerdeResult<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> SerdeResult<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> SerdeResult<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> SerdeResult<Value, E> {
        self.checked(self.lua.create_string(text).map(Value::String))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> SerdeResult<Value, A::Error> {
        let table = self.checked(self.lua.create_table())?;
        while let Some(item) = items.next_element_seed(self)? {
            self.checked(table.raw_push(item))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> SerdeResult<Value, A::Error> {
        let table = self.checked(self.lua.create_table())?;
        while let Some((name, value)) = fields.next_entry_seed(self, self)? {
            self.checked(table.raw_set(name, value))?;
        }
        Ok(Value::Table(table))
    }
}
