//! The library `cmsgpack`.

use mlua::{Error, IntoLuaMulti, Lua, MultiValue, Result, Value};
use rmp::{decode, encode};
use rmpv::ValueRef;

use super::overruns::exceed;
use super::values::{MAX_RESULTS, ValueBudget, as_array, number, text_to_decode, truncated};
use crate::data::FixedLimit;
use crate::limits::MAX_DEPTH;

pub(super) fn pack(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    if arguments.is_empty() {
        return Err(Error::runtime("MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    let mut budget = ValueBudget::new(lua);
    arguments.into_iter().try_for_each(|value| write(&value, &mut out, &mut budget, 0))?;
    lua.create_string(out)?.into_lua_multi(lua)
}

fn write(value: &Value, out: &mut Vec<u8>, budget: &mut ValueBudget, depth: usize) -> Result<()> {
    budget.spend(value, depth)?;
    match (value, number(value)) {
        (_, Some(number)) if truncated(number) as f64 == number => {
            _ = encode::write_sint(out, number as i64).map_err(Error::runtime)?;
        }
        (_, Some(number)) if f64::from(number as f32) == number => {
            encode::write_f32(out, number as f32).map_err(Error::runtime)?;
        }
        (_, Some(number)) => encode::write_f64(out, number).map_err(Error::runtime)?,
        (Value::Boolean(is_so), _) => encode::write_bool(out, *is_so).map_err(Error::runtime)?,
        (Value::String(text), _) => {
            encode::write_str_len(out, text.as_bytes().len() as u32).map_err(Error::runtime)?;
            out.extend_from_slice(&text.as_bytes());
        }
        (Value::Table(table), _) => match as_array(table)? {
            Some((len, count)) if len == count => {
                encode::write_array_len(out, len as u32).map_err(Error::runtime)?;
                (1..=len).try_for_each(|at| write(&table.raw_get(at)?, out, budget, depth + 1))?;
            }
            _ => {
                encode::write_map_len(out, table.pairs::<Value, Value>().count() as u32)
                    .map_err(Error::runtime)?;
                table.for_each(|name: Value, value: Value| {
                    [name, value].iter().try_for_each(|item| write(item, out, budget, depth + 1))
                })?;
            }
        },
        _ => encode::write_nil(out).map_err(Error::runtime)?,
    }
    Ok(())
}

pub(super) fn unpack(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let text = text_to_decode(lua, arguments)?;
    read_values(lua, &mut &text.as_bytes()[..], usize::MAX)
}

/// Takes a text, a number of values and an offset. Returns the next offset, or -1 at the end, and the values.
pub(super) fn unpack_limit(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let (_, limit, offset) = lua.unpack_multi::<(Value, i64, Option<i64>)>(arguments.clone())?;
    let offset = offset.unwrap_or(0);
    if limit == 0 && offset == 0 {
        return unpack(lua, arguments);
    } else if limit < 0 || offset < 0 {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    }
    let text = text_to_decode(lua, arguments)?;
    let bytes = text.as_bytes();
    let len = bytes.len();
    let mut rest = bytes.get(offset as usize..).ok_or_else(|| {
        Error::runtime(format!("Start offset {offset} greater than input length {len}."))
    })?;
    let values = read_values(lua, &mut rest, limit as usize)?;
    let next = if rest.is_empty() { -1.0 } else { (len - rest.len()) as f64 };
    (next, values).into_lua_multi(lua)
}

fn read_values(lua: &Lua, rest: &mut &[u8], limit: usize) -> Result<MultiValue> {
    let mut values = MultiValue::new();
    while !rest.is_empty() && values.len() < limit {
        if values.len() == MAX_RESULTS {
            return Err(Error::runtime("too many values to unpack"));
        }
        values.push_back(read(lua, rest, 0)?);
    }
    Ok(values)
}

fn incomplete() -> Error {
    Error::runtime("Missing bytes in input.")
}

/// Decodes a value at nesting level `depth`. Tables are filled as they are read, so that all of
/// them count toward the script's memory.
fn read(lua: &Lua, rest: &mut &[u8], depth: usize) -> Result<Value> {
    let mut after_array = *rest;
    let mut after_map = *rest;
    if depth > MAX_DEPTH + 1 {
        Err(exceed(lua, FixedLimit::DecodedText))
    } else if let Ok(len) = decode::read_array_len(&mut after_array) {
        *rest = after_array;
        let table = lua.create_table_with_capacity(rest.len().min(len as usize), 0)?;
        for at in 1..=len {
            table.raw_set(at, read(lua, rest, depth + 1)?)?;
        }
        Ok(Value::Table(table))
    } else if let Ok(len) = decode::read_map_len(&mut after_map) {
        *rest = after_map;
        let table = lua.create_table()?;
        for _ in 0..len {
            table.raw_set(read(lua, rest, depth + 1)?, read(lua, rest, depth + 1)?)?;
        }
        Ok(Value::Table(table))
    } else {
        let packed = rmpv::decode::read_value_ref(rest).map_err(|_| incomplete())?;
        plain_value(lua, &packed)
    }
}

fn plain_value(lua: &Lua, packed: &ValueRef<'_>) -> Result<Value> {
    Ok(match packed {
        ValueRef::Nil => Value::Nil,
        ValueRef::Boolean(is_so) => Value::Boolean(*is_so),
        ValueRef::Integer(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        ValueRef::F32(number) => Value::Number((*number).into()),
        ValueRef::F64(number) => Value::Number(*number),
        ValueRef::String(text) => Value::String(lua.create_string(text.as_bytes())?),
        ValueRef::Binary(bytes) => Value::String(lua.create_string(bytes)?),
        ValueRef::Array(_) | ValueRef::Map(_) | ValueRef::Ext(..) => {
            return Err(Error::runtime("Bad data format in input."));
        }
    })
}
