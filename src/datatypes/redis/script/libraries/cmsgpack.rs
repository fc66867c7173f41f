//! `cmsgpack`: MessagePack without its binary and extension types.

use mlua::{Lua, LuaString, MultiValue, Value};

use super::super::meter::Meter;
use super::{Library, MAX_DEPTH, STEPS_PER_VALUE, fail, number_of, shape, spend_on_bytes};

/// Nesting from which a table is packed as nil, as in Redis.
const NIL_DEPTH: usize = 16;
/// Maximum number of values that one call returns, which must fit on Lua's stack.
const MAX_RESULTS: usize = 7000;

pub(super) fn fill(library: &Library<'_>) -> mlua::Result<()> {
    library.add("pack", |lua, meter, values: MultiValue| {
        if values.is_empty() {
            return fail("MessagePack pack needs input.");
        }
        let mut out = Vec::new();
        values.iter().try_for_each(|value| pack(value, 0, meter, &mut out))?;
        lua.create_string(out)
    })?;
    library.add("unpack", |lua, meter, data: LuaString| Ok(unpack(lua, meter, &data, 0, usize::MAX)?.1))?;
    library.add("unpack_one", |lua, meter, (data, offset): (LuaString, Option<usize>)| {
        unpack(lua, meter, &data, offset.unwrap_or(0), 1)
    })?;
    library.add("unpack_limit", |lua, meter, (data, limit, offset): (LuaString, usize, Option<usize>)| {
        unpack(lua, meter, &data, offset.unwrap_or(0), limit)
    })
}

/// Appends `number` after the first marker whose width in bytes holds it.
fn put_sized(out: &mut Vec<u8>, number: i128, markers: &[(u8, usize)]) {
    let fits = |(_, width): &&(u8, usize)| {
        if number < 0 { number >> (8 * width - 1) == -1 } else { number >> (8 * width) == 0 }
    };
    if let Some((marker, width)) = markers.iter().find(fits) {
        out.push(*marker);
        out.extend(&number.to_be_bytes()[16 - width..]);
    }
}

fn put_length(out: &mut Vec<u8>, len: usize, short: u8, limit: usize, markers: &[(u8, usize)]) {
    if len < limit { out.push(short | len as u8) } else { put_sized(out, len as i128, markers) }
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    let is_integer = number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number);
    match number as i128 {
        small @ -32..128 if is_integer => out.push(small as u8),
        large @ 0.. if is_integer => put_sized(out, large, &[(0xcc, 1), (0xcd, 2), (0xce, 4), (0xcf, 8)]),
        negative if is_integer => put_sized(out, negative, &[(0xd0, 1), (0xd1, 2), (0xd2, 4), (0xd3, 8)]),
        _ if f64::from(number as f32) == number => out.extend([0xca].into_iter().chain((number as f32).to_be_bytes())),
        _ => out.extend([0xcb].into_iter().chain(number.to_be_bytes())),
    }
}

fn pack(value: &Value, depth: usize, meter: &Meter, out: &mut Vec<u8>) -> mlua::Result<()> {
    meter.spend(STEPS_PER_VALUE)?;
    match (value, number_of(value)) {
        (_, Some(number)) => pack_number(number, out),
        (Value::Boolean(flag), _) => out.push(0xc2 + u8::from(*flag)),
        (Value::String(text), _) => {
            let text = text.as_bytes();
            spend_on_bytes(meter, text.len())?;
            put_length(out, text.len(), 0xa0, 32, &[(0xd9, 1), (0xda, 2), (0xdb, 4)]);
            out.extend(&*text);
        }
        (Value::Table(table), _) if depth < NIL_DEPTH => match shape(table, meter)? {
            (count, greatest) if greatest == Some(count) => {
                put_length(out, count, 0x90, 16, &[(0xdc, 2), (0xdd, 4)]);
                (1..=count).try_for_each(|index| pack(&table.raw_get(index)?, depth + 1, meter, out))?;
            }
            (count, _) => {
                put_length(out, count, 0x80, 16, &[(0xde, 2), (0xdf, 4)]);
                table
                    .for_each(|key, value| [key, value].iter().try_for_each(|own| pack(own, depth + 1, meter, out)))?;
            }
        },
        _ => out.push(0xc0),
    }
    Ok(())
}

/// Returns the next offset, or -1 at the end, and up to `limit` values.
fn unpack(lua: &Lua, meter: &Meter, data: &LuaString, offset: usize, limit: usize) -> mlua::Result<(i64, MultiValue)> {
    let data = data.as_bytes();
    let Some(rest) = data.get(offset..) else { return fail("Start offset is greater than input length.") };
    let mut reader = Reader { lua, meter, rest };
    let mut values = MultiValue::new();
    while !reader.rest.is_empty() && values.len() < limit {
        if values.len() == MAX_RESULTS {
            return fail("too many return values at once; use unpack_one or unpack_limit instead.");
        }
        values.push_back(meter.allocate(lua, || reader.value(0))?);
    }
    Ok((if reader.rest.is_empty() { -1 } else { (data.len() - reader.rest.len()) as i64 }, values))
}

struct Reader<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> mlua::Result<&'a [u8]> {
        self.rest.split_off(..len).map_or_else(|| fail("Missing bytes in input."), Ok)
    }

    fn unsigned(&mut self, width: usize) -> mlua::Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.meter.spend(STEPS_PER_VALUE)?;
        let marker = self.take(1)?[0];
        let len = match marker {
            0x80..=0x9f => u64::from(marker & 15),
            0xa0..=0xbf => u64::from(marker & 31),
            0xd9..=0xdb => self.unsigned(1 << (marker - 0xd9))?,
            0xdc..=0xdf => self.unsigned(2 << (marker % 2))?,
            _ => 0,
        } as usize;
        Ok(match marker {
            ..0x80 | 0xe0.. => Value::Number((marker as i8).into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (marker - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let width = 1 << (marker - 0xd0);
                Value::Number(((self.unsigned(width)? << (64 - 8 * width)) as i64 >> (64 - 8 * width)) as f64)
            }
            0xa0..=0xbf | 0xd9..=0xdb => {
                let text = self.take(len)?;
                spend_on_bytes(self.meter, len)?;
                self.meter.note_object(len);
                Value::String(self.lua.create_string(text)?)
            }
            0x80..=0x9f | 0xdc..=0xdf if depth < MAX_DEPTH => {
                let table = self.lua.create_table()?;
                let is_map = matches!(marker, 0x80..=0x8f | 0xde | 0xdf);
                for index in 1..=len {
                    let key = if is_map { self.value(depth + 1)? } else { Value::Number(index as f64) };
                    table.raw_set(key, self.value(depth + 1)?)?;
                }
                self.meter.note_object(len);
                Value::Table(table)
            }
            _ => return fail("Bad data format in input."),
        })
    }
}
