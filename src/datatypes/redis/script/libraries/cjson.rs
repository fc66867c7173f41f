//! `cjson`: JSON with the defaults of Redis. Strings are bytes, and need not be UTF-8.

use mlua::{Lua, LuaString, Table, Value};

use super::super::meter::Meter;
use super::{Library, MAX_DEPTH, STEPS_PER_VALUE, fail, number_of, shape, spend_on_bytes};
use crate::datatypes::redis::number::format_significant;

/// The bytes that have a short escape, each with its letter.
const ESCAPES: [(u8, u8); 8] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'/', b'/'), (8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];

pub(super) fn fill(library: &Library<'_>) -> mlua::Result<()> {
    library.table.raw_set("null", Value::NULL)?;
    library.add("encode", |lua, meter, value: Value| {
        let mut out = Vec::new();
        encode(&value, 0, meter, &mut out).and_then(|()| lua.create_string(out))
    })?;
    library.add("decode", |lua, meter, text: LuaString| {
        let text = text.as_bytes();
        spend_on_bytes(meter, text.len())?;
        let mut parser = Parser { lua, meter, text: &text, at: 0 };
        let value = meter.allocate(lua, || parser.value(0))?;
        if parser.peek().is_some() { parser.expected("the end") } else { Ok(value) }
    })
}

fn encode(value: &Value, depth: usize, meter: &Meter, out: &mut Vec<u8>) -> mlua::Result<()> {
    meter.spend(STEPS_PER_VALUE)?;
    match (value, number_of(value)) {
        (_, Some(number)) if number.is_finite() => out.extend(format_significant(number, 14).bytes()),
        (_, Some(_)) => return fail("Cannot serialise number: must not be NaN or Inf"),
        (Value::Nil | Value::LightUserData(_), _) => out.extend(b"null"),
        (Value::Boolean(flag), _) => out.extend(flag.to_string().bytes()),
        (Value::String(text), _) => {
            let before = out.len();
            encode_string(&text.as_bytes(), out);
            spend_on_bytes(meter, out.len() - before)?;
        }
        (Value::Table(_), _) if depth == MAX_DEPTH => return fail("Cannot serialise, excessive nesting"),
        (Value::Table(table), _) => encode_table(table, depth + 1, meter, out)?,
        _ => return fail(format_args!("Cannot serialise {}: type not supported", value.type_name())),
    }
    Ok(())
}

fn encode_string(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in text {
        match ESCAPES.iter().find(|(own, _)| *own == byte) {
            Some((_, letter)) => out.extend([b'\\', *letter]),
            None if byte.is_ascii_control() => out.extend(format!("\\u{byte:04x}").bytes()),
            None => out.push(byte),
        }
    }
    out.push(b'"');
}

fn encode_table(table: &Table, depth: usize, meter: &Meter, out: &mut Vec<u8>) -> mlua::Result<()> {
    let close = match shape(table, meter)? {
        (count, Some(len)) if len > 10 && len > 2 * count => {
            return fail("Cannot serialise table: excessively sparse array");
        }
        (_, Some(len @ 1..)) => {
            out.push(b'[');
            for index in 1..=len {
                encode(&table.raw_get(index)?, depth, meter, out)?;
                out.push(b',');
            }
            b']'
        }
        _ => {
            out.push(b'{');
            table.for_each(|key: Value, value: Value| {
                match (&key, number_of(&key)) {
                    (Value::String(_), _) => encode(&key, depth, meter, out)?,
                    (_, Some(number)) if number.is_finite() => {
                        encode_string(format_significant(number, 14).as_bytes(), out)
                    }
                    _ => return fail("Cannot serialise table: table key must be a number or string"),
                }
                out.push(b':');
                encode(&value, depth, meter, out).map(|()| out.push(b','))
            })?;
            b'}'
        }
    };
    out.pop_if(|last| *last == b',');
    out.push(close);
    Ok(())
}

struct Parser<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    text: &'a [u8],
    at: usize,
}

impl Parser<'_> {
    fn expected<T>(&self, what: &str) -> mlua::Result<T> {
        fail(format_args!("Expected {what} but found invalid token at character {}", self.at + 1))
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.at = self.text.len() - self.text[self.at..].trim_ascii_start().len();
        self.text.get(self.at).copied()
    }

    fn accept(&mut self, token: &str) -> bool {
        let is_next = self.peek().is_some() && self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.meter.spend(STEPS_PER_VALUE)?;
        for (word, value) in [("null", Value::NULL), ("true", Value::Boolean(true)), ("false", Value::Boolean(false))] {
            if self.accept(word) {
                return Ok(value);
            }
        }
        match self.peek() {
            Some(b'[' | b'{') if depth == MAX_DEPTH => fail("Found too many nested data structures"),
            Some(open @ (b'[' | b'{')) => self.table(open == b'{', depth + 1).map(Value::Table),
            Some(b'"') => self.string(),
            _ => {
                let rest = &self.text[self.at..];
                // Letters are for exponents, and for the `NaN` and `Infinity` that Python's encoder writes.
                let len = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count();
                let Ok(number) = String::from_utf8_lossy(&rest[..len]).parse() else { return self.expected("value") };
                self.at += len;
                Ok(Value::Number(number))
            }
        }
    }

    fn table(&mut self, is_object: bool, depth: usize) -> mlua::Result<Table> {
        let table = self.lua.create_table()?;
        let close = if is_object { "}" } else { "]" };
        let mut count = 0;
        self.at += 1;
        while !self.accept(close) {
            if count > 0 && !self.accept(",") {
                return self.expected("comma or end");
            }
            count += 1;
            let key = if is_object { self.string()? } else { Value::Number(count as f64) };
            if is_object && !self.accept(":") {
                return self.expected("colon");
            }
            table.raw_set(key, self.value(depth)?)?;
        }
        self.meter.note_object(count);
        Ok(table)
    }

    fn string(&mut self) -> mlua::Result<Value> {
        let mut bytes = Vec::new();
        if !self.accept("\"") {
            return self.expected("string");
        }
        loop {
            self.at += match self.text[self.at..] {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    let Some(character) = self.escaped_character() else { return self.expected("unicode escape code") };
                    bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
                    6 * character.len_utf16()
                }
                [b'\\', letter, ..] => {
                    let Some((byte, _)) = ESCAPES.iter().find(|(_, own)| *own == letter) else {
                        return self.expected("escape code");
                    };
                    bytes.push(*byte);
                    2
                }
                [byte, ..] => {
                    bytes.push(byte);
                    1
                }
                [] => return self.expected("end of string"),
            };
        }
        self.at += 1;
        self.meter.note_object(bytes.len());
        self.lua.create_string(bytes).map(Value::String)
    }

    /// Decodes one `\uXXXX`, or a surrogate pair.
    fn escaped_character(&self) -> Option<char> {
        let unit =
            |escape: &[u8; 6]| u16::from_str_radix(std::str::from_utf8(escape.strip_prefix(b"\\u")?).ok()?, 16).ok();
        char::decode_utf16(self.text[self.at..].as_chunks().0.iter().map_while(unit)).next()?.ok()
    }
}
