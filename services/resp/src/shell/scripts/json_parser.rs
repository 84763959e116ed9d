//! `cjson.decode`. It takes more than JSON: any bytes in a string, and numbers as C reads them, such as
//! `NaN` and `0x1f`. Values are made in Lua while the text is read, so they count for the script's memory.

use mlua::{Error, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};

use super::json_settings::JsonSettings;
use super::overruns::exceed;
use super::values::text_to_decode;
use crate::data::FixedLimit;
use crate::limits::MAX_JSON_DEPTH;

struct JsonParser<'a> {
    lua: &'a Lua,
    settings: JsonSettings,
    len: usize,
    rest: &'a [u8],
}

pub(super) fn decode(lua: &Lua, arguments: MultiValue) -> Result<MultiValue> {
    let settings = JsonSettings::read(arguments.get(1))?;
    let text = text_to_decode(lua, arguments)?;
    let bytes = text.as_bytes();
    let mut parser = JsonParser { lua, settings, len: bytes.len(), rest: &bytes };
    let value = parser.value(0)?;
    parser.skip_space();
    match parser.rest.first() {
        None | Some(0) => value.into_lua_multi(lua),
        Some(_) => Err(parser.expected("the end")),
    }
}

/// Rules out a plus sign, leading zeros, hexadecimal numbers, NaN and the infinities.
fn begins_as_json_number(word: &[u8]) -> bool {
    match word.trim_prefix(b"-") {
        [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
        unsigned => unsigned.first().is_some_and(u8::is_ascii_digit),
    }
}

impl<'a> JsonParser<'a> {
    fn expected(&self, what: &str) -> Error {
        let found = if self.rest.is_empty() { "T_END" } else { "invalid token" };
        let at = self.len - self.rest.len() + 1;
        Error::runtime(format!("Expected {what} but found {found} at character {at}"))
    }

    fn take_while(&mut self, belongs: impl Fn(&u8) -> bool) -> &'a [u8] {
        let len = self.rest.iter().take_while(|byte| belongs(byte)).count();
        self.rest.split_off(..len).unwrap_or_default()
    }

    fn skip_space(&mut self) {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
    }

    fn takes(&mut self, sign: u8) -> bool {
        self.skip_space();
        self.rest.first() == Some(&sign) && self.rest.split_off_first().is_some()
    }

    fn require(&mut self, sign: u8, what: &str) -> Result<()> {
        self.takes(sign).ok_or_else(|| self.expected(what))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        let end = if self.takes(b'[') {
            b']'
        } else if self.takes(b'{') {
            b'}'
        } else if self.takes(b'"') {
            return self.string();
        } else {
            return self.word();
        };
        if depth == self.settings.decode_depth {
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({})",
                depth + 1
            )));
        } else if depth == MAX_JSON_DEPTH {
            return Err(exceed(self.lua, FixedLimit::DecodedText));
        }
        let table = self.lua.create_table()?;
        if !self.takes(end) {
            self.fill(&table, end, depth + 1)?;
        }
        Ok(Value::Table(table))
    }

    /// Reads the items of an array or an object, and its `end`.
    fn fill(&mut self, table: &Table, end: u8, depth: usize) -> Result<()> {
        loop {
            if end == b']' {
                table.raw_push(self.value(depth)?)?;
            } else {
                self.require(b'"', "object key string")?;
                let name = self.string()?;
                self.require(b':', "colon")?;
                table.raw_set(name, self.value(depth)?)?;
            }
            if !self.takes(b',') {
                let what = if end == b']' { "comma or array end" } else { "comma or object end" };
                return self.require(end, what);
            }
        }
    }

    fn word(&mut self) -> Result<Value> {
        let start = self.rest;
        let number =
            match self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)) {
                b"null" => return Ok(Value::NULL),
                b"true" => return Ok(Value::Boolean(true)),
                b"false" => return Ok(Value::Boolean(false)),
                [b'.', ..] => None,
                word if !self.settings.decodes_invalid && !begins_as_json_number(word) => None,
                word => match str::from_utf8(word).ok().and_then(|text| text.parse().ok()) {
                    None => self.lua.coerce_number(Value::String(self.lua.create_string(word)?))?,
                    decimal => decimal,
                },
            };
        number.map(Value::Number).ok_or_else(|| {
            self.rest = start;
            self.expected("value")
        })
    }

    /// Reads a string, from behind its first quote.
    fn string(&mut self) -> Result<Value> {
        let mut text = Vec::new();
        loop {
            text.extend_from_slice(self.take_while(|byte| !matches!(byte, b'"' | b'\\' | 0)));
            if self.takes(b'"') {
                return self.lua.create_string(text).map(Value::String);
            }
            let escaped = self.escape().ok_or_else(|| self.expected("a valid string"))?;
            text.extend(escaped.encode_utf8(&mut [0; 4]).bytes());
        }
    }

    fn escape(&mut self) -> Option<char> {
        if self.rest.starts_with(b"\\u") {
            return char::decode_utf16(std::iter::from_fn(|| self.code_unit())).next()?.ok();
        }
        match self.rest.split_off(..2)?.strip_prefix(b"\\")?[0] {
            same @ (b'"' | b'\\' | b'/') => Some(same.into()),
            b'b' => Some('\x08'),
            b'f' => Some('\x0c'),
            b'n' => Some('\n'),
            b'r' => Some('\r'),
            b't' => Some('\t'),
            _ => None,
        }
    }

    fn code_unit(&mut self) -> Option<u16> {
        let mut digits = self.rest.split_off(..6)?.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    }
}
