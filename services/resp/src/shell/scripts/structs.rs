//! `struct.pack`, `struct.unpack` and `struct.size`, with the sizes of a little-endian machine of 64 bits.

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Value};

use super::values::{MAX_RESULTS, ValueBudget, as_text, truncated};

/// Bytes of the widest integer.
const MAX_INTEGER: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum StructItem {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A fixed-length string. Length 0 packs all bytes, and unpacks as many as the previous number.
    Characters,
    /// Bytes up to a zero.
    Terminated,
}

/// Reads a format string.
struct StructFormat<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> StructFormat<'a> {
    fn new(text: &'a [u8]) -> Self {
        Self { rest: text, is_big_endian: false, alignment: 1 }
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        match String::from_utf8_lossy(self.rest.split_off(..len).unwrap_or_default()).parse::<i32>()
        {
            Ok(number) => Ok(number as usize),
            Err(_) if len == 0 => Ok(default),
            Err(_) => Err(Error::runtime("integral size overflow")),
        }
    }

    /// The next item and its size.
    fn item(&mut self) -> Result<Option<(StructItem, usize)>> {
        while let Some(&letter) = self.rest.split_off_first() {
            let integer =
                if letter.is_ascii_lowercase() { StructItem::Signed } else { StructItem::Unsigned };
            return Ok(Some(match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number(4)? {
                    size @ ..=MAX_INTEGER => (integer, size),
                    size => {
                        let cause =
                            format!("integral size {size} is larger than limit of {MAX_INTEGER}");
                        return Err(Error::runtime(cause));
                    }
                },
                b'f' => (StructItem::Float, 4),
                b'd' => (StructItem::Float, 8),
                b'x' => (StructItem::Padding, 1),
                b'c' => (StructItem::Characters, self.number(1)?),
                b's' => (StructItem::Terminated, 0),
                _ => {
                    self.control(letter)?;
                    continue;
                }
            }));
        }
        Ok(None)
    }

    fn control(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.number(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => {
                    return Err(Error::runtime(format!("alignment {other} is not a power of 2")));
                }
            },
            _ => {
                return Err(Error::runtime(format!(
                    "invalid format option '{}'",
                    letter.escape_ascii()
                )));
            }
        }
        Ok(())
    }

    /// Aligns the offset `at` for an item.
    fn aligned(&self, at: usize, item: StructItem, size: usize) -> usize {
        let step = if item == StructItem::Characters { 1 } else { size.clamp(1, self.alignment) };
        at + ((step - (at & (step - 1))) & (step - 1))
    }

    fn write_number(&self, item: StructItem, size: usize, number: f64, out: &mut Vec<u8>) {
        let bits = match item {
            StructItem::Float if size == 4 => (number as f32).to_bits().into(),
            StructItem::Float => number.to_bits(),
            _ if number >= 2_f64.powi(64) => 0,
            _ if number >= 0.0 => number as u64,
            _ => truncated(number) as u64,
        };
        let start = out.len();
        out.extend(bits.to_le_bytes());
        out.resize(start + size, 0);
        if self.is_big_endian {
            out[start..].reverse();
        }
    }

    fn read_number(&self, item: StructItem, bytes: &[u8]) -> f64 {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian {
            bytes.iter().fold(0, append)
        } else {
            bytes.iter().rfold(0, append)
        };
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        match item {
            StructItem::Float if bytes.len() == 4 => f32::from_bits(bits as u32).into(),
            StructItem::Float => f64::from_bits(bits),
            StructItem::Signed => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

pub(super) fn pack(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let (text, mut values) = lua.unpack_multi::<(LuaString, MultiValue)>(arguments)?;
    let text = text.as_bytes();
    let mut format = StructFormat::new(&text);
    let mut next = || values.pop_front().unwrap_or_default();
    let mut budget = ValueBudget::new(lua);
    let mut out = Vec::new();
    while let Some((item, size)) = format.item()? {
        let before = out.len();
        out.resize(format.aligned(before, item, size), 0);
        match item {
            StructItem::Padding => out.push(0),
            StructItem::Characters | StructItem::Terminated => {
                let bytes = as_text(lua, next())?.as_bytes();
                let len = if size == 0 { bytes.len() } else { size };
                out.extend(bytes.get(..len).ok_or_else(|| Error::runtime("string too short"))?);
                out.extend((item == StructItem::Terminated).then_some(0));
            }
            _ => format.write_number(item, size, lua.unpack(next())?, &mut out),
        }
        budget.spend_bytes(out.len() - before, 0)?;
    }
    lua.create_string(out)?.into_lua_multi(lua)
}

pub(super) fn unpack(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let (text, data, first) = lua.unpack_multi::<(LuaString, Value, Option<f64>)>(arguments)?;
    let text = text.as_bytes();
    let data = as_text(lua, data)?.as_bytes();
    let mut format = StructFormat::new(&text);
    let first = first.map_or(1, |first| first as u32 as usize);
    let mut at =
        first.checked_sub(1).ok_or_else(|| Error::runtime("offset must be 1 or greater"))?;
    let too_short = || Error::runtime("data string too short");
    let mut values = MultiValue::new();
    while let Some((item, mut size)) = format.item()? {
        at = format.aligned(at, item, size);
        let rest = data.get(at..).ok_or_else(too_short)?;
        if item == StructItem::Terminated {
            let end = rest.iter().position(|byte| *byte == 0);
            size = end.ok_or_else(|| Error::runtime("unfinished string in data"))?;
            at += 1;
        } else if item == StructItem::Characters && size == 0 {
            let before = lua.coerce_number(values.pop_back().unwrap_or_default())?;
            let len = before.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?;
            size = truncated(len) as usize;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        at += size;
        let is_full = values.len() == MAX_RESULTS;
        values.push_back(match item {
            StructItem::Padding => continue,
            _ if is_full => return Err(Error::runtime("too many results")),
            StructItem::Characters | StructItem::Terminated => {
                Value::String(lua.create_string(bytes)?)
            }
            _ => Value::Number(format.read_number(item, bytes)),
        });
    }
    values.push_back(Value::Number((at + 1) as f64));
    Ok(values)
}

pub(super) fn size(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let text = lua.unpack_multi::<LuaString>(arguments)?.as_bytes();
    let mut format = StructFormat::new(&text);
    let mut len = 0;
    while let Some((item, size)) = format.item()? {
        if size == 0 && matches!(item, StructItem::Characters | StructItem::Terminated) {
            return Err(Error::runtime("the options 'c0' and 's' have no fixed size"));
        }
        len = format.aligned(len, item, size) + size;
    }
    (len as f64).into_lua_multi(lua)
}
