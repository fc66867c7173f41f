//! `struct`: conversions between values and C structures, with the sizes of a 64-bit little-endian machine.

use mlua::{FromLua, Lua, LuaString, MultiValue, Value};

use super::super::meter::Meter;
use super::{Library, STEPS_PER_VALUE, fail, number_of, spend_on_bytes};

/// Maximum length of a format, so that the unpacked values fit on Lua's stack.
const MAX_FORMAT_BYTES: usize = 7000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    /// A string of the field's size. With size 0 it has any length, which the preceding number gives when unpacking.
    Chars,
    ZeroTerminated,
    Padding,
}

struct Field {
    kind: Kind,
    size: usize,
    alignment: usize,
    is_big_endian: bool,
}

impl Field {
    /// Converts between little-endian bytes and those of the field.
    fn in_order(&self, bytes: &[u8]) -> Vec<u8> {
        if self.is_big_endian { bytes.iter().rev().copied().collect() } else { bytes.to_vec() }
    }
}

fn parse(format: &LuaString, meter: &Meter) -> mlua::Result<Vec<Field>> {
    let format = format.as_bytes();
    if format.len() > MAX_FORMAT_BYTES {
        return fail("the format is too long");
    }
    meter.spend(format.len() * STEPS_PER_VALUE)?;
    let mut fields = Vec::new();
    let mut is_big_endian = false;
    let mut max_alignment = 1;
    for option in format.chunk_by(|_, next| next.is_ascii_digit()) {
        let number = String::from_utf8_lossy(&option[1..]).parse::<u32>().ok().map(|number| number as usize);
        let integer = if option[0].is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
        let (kind, size) = match (option[0], number) {
            (b'b' | b'B', None) => (integer, 1),
            (b'h' | b'H', None) => (integer, 2),
            (b'l' | b'L' | b'T', None) => (integer, 8),
            (b'i' | b'I', None | Some(1..=8)) => (integer, number.unwrap_or(4)),
            (b'f', None) => (Kind::Float, 4),
            (b'd', None) => (Kind::Float, 8),
            (b'c', _) => (Kind::Chars, number.unwrap_or(1)),
            (b's', None) => (Kind::ZeroTerminated, 0),
            (b'x', None) => (Kind::Padding, 1),
            (b'!', _) if number.is_none_or(usize::is_power_of_two) => {
                max_alignment = number.unwrap_or(8);
                continue;
            }
            (order @ (b'<' | b'>'), None) => {
                is_big_endian = order == b'>';
                continue;
            }
            (b' ', None) => continue,
            _ => return fail(format_args!("invalid format option '{}'", option[..option.len().min(8)].escape_ascii())),
        };
        let alignment = if kind == Kind::Chars { 1 } else { size.clamp(1, max_alignment) };
        fields.push(Field { kind, size, alignment, is_big_endian });
    }
    Ok(fields)
}

pub(super) fn fill(library: &Library<'_>) -> mlua::Result<()> {
    library.add("pack", pack)?;
    library.add("unpack", unpack)?;
    library.add("size", |_, meter, format: LuaString| {
        parse(&format, meter)?.iter().try_fold(0_usize, |len, field| match field.size {
            0 => fail("options 's' and 'c0' have no fixed size"),
            size => Ok(len.next_multiple_of(field.alignment) + size),
        })
    })
}

fn pack(lua: &Lua, meter: &Meter, (format, mut values): (LuaString, MultiValue)) -> mlua::Result<LuaString> {
    let mut out = Vec::new();
    let mut next = || values.pop_front().unwrap_or(Value::Nil);
    for field in parse(&format, meter)? {
        out.resize(out.len().next_multiple_of(field.alignment), 0);
        match field.kind {
            Kind::Padding => out.push(0),
            Kind::Signed | Kind::Unsigned => {
                out.extend(field.in_order(&(f64::from_lua(next(), lua)? as i128).to_le_bytes()[..field.size]));
            }
            Kind::Float if field.size == 4 => out.extend(field.in_order(&f32::from_lua(next(), lua)?.to_le_bytes())),
            Kind::Float => out.extend(field.in_order(&f64::from_lua(next(), lua)?.to_le_bytes())),
            Kind::Chars | Kind::ZeroTerminated => {
                let text = LuaString::from_lua(next(), lua)?.as_bytes();
                let len = if field.size == 0 { text.len() } else { field.size };
                let Some(text) = text.get(..len) else { return fail("string too short") };
                spend_on_bytes(meter, len)?;
                out.extend(text.iter().copied().chain((field.kind == Kind::ZeroTerminated).then_some(0)));
            }
        }
    }
    lua.create_string(out)
}

/// Returns the values, and the position after them.
fn unpack(
    lua: &Lua,
    meter: &Meter,
    (format, data, start): (LuaString, LuaString, Option<usize>),
) -> mlua::Result<MultiValue> {
    let data = data.as_bytes();
    let mut values = MultiValue::new();
    let Some(mut at) = start.unwrap_or(1).checked_sub(1).filter(|at| *at <= data.len()) else {
        return fail("offset must be 1 or greater, and within the data");
    };
    for field in parse(&format, meter)? {
        at = at.next_multiple_of(field.alignment);
        let rest = data.get(at..).unwrap_or_default();
        let len = match (field.kind, field.size) {
            (Kind::ZeroTerminated, _) => rest.iter().position(|byte| *byte == 0),
            (_, 0) => values.pop_back().as_ref().and_then(number_of).map(|len| len as usize),
            (_, size) => Some(size),
        };
        let Some(bytes) = len.and_then(|len| rest.get(..len)) else { return fail("data string too short") };
        spend_on_bytes(meter, bytes.len())?;
        at += bytes.len() + usize::from(field.kind == Kind::ZeroTerminated);
        let bits = || field.in_order(bytes).iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        values.push_back(match (field.kind, field.size) {
            (Kind::Padding, _) => continue,
            (Kind::Unsigned, _) => Value::Number(bits() as f64),
            (Kind::Signed, size) => Value::Number(((bits() << (64 - 8 * size)) as i64 >> (64 - 8 * size)) as f64),
            (Kind::Float, 4) => Value::Number(f32::from_bits(bits() as u32).into()),
            (Kind::Float, _) => Value::Number(f64::from_bits(bits())),
            (Kind::Chars | Kind::ZeroTerminated, _) => Value::String(lua.create_string(bytes)?),
        });
    }
    values.push_back(Value::Number((at + 1) as f64));
    Ok(values)
}
