//! Conversions between replies and Lua values, as in Redis with RESP2.

use bytes::Bytes;
use mlua::{Lua, Table, Value};

use super::meter::Meter;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::limits::BYTES_PER_STEP;
use crate::datatypes::redis::number::format_double;
use crate::datatypes::redis::reply::Reply;

/// Maximum nesting of the tables that a script returns.
const MAX_DEPTH: usize = 32;
/// Number of steps that converting one value takes.
const STEPS_PER_VALUE: usize = 10;
/// Number of steps that looking for one special field of a table takes.
const STEPS_PER_FIELD: usize = 7;

/// Converts the arguments of `redis.call`.
pub(super) fn to_arguments(args: &Table, count: usize, meter: &Meter) -> mlua::Result<Outcome<Vec<Bytes>>> {
    if count == 0 {
        return Ok(Err(CommandError::Invalid("Please specify at least one argument for this redis lib call")));
    }
    let mut converted = Vec::with_capacity(count);
    for index in 1..=count {
        let arg = match args.raw_get(index)? {
            Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
            Value::Integer(number) => format_double(number as f64).into(),
            Value::Number(number) => format_double(number).into(),
            _ => return Ok(Err(CommandError::Invalid("Lua redis lib command arguments must be strings or integers"))),
        };
        // A collection can keep the copy, so this price also limits the memory outside the Lua heap.
        meter.spend(STEPS_PER_VALUE + arg.len() / 4)?;
        converted.push(arg);
    }
    Ok(Ok(converted))
}

/// Converts a reply to a Lua value.
pub(super) fn load(lua: &Lua, reply: &Reply, meter: &Meter) -> mlua::Result<Value> {
    meter.allocate(lua, || to_lua(lua, reply, meter))
}

fn to_lua(lua: &Lua, reply: &Reply, meter: &Meter) -> mlua::Result<Value> {
    let string = |bytes: &[u8]| {
        meter.note_object(bytes.len());
        meter.spend_allowance(bytes.len() / BYTES_PER_STEP)?;
        lua.create_string(bytes).map(Value::String)
    };
    let record = |field, text: &str| lua.create_table_from([(field, text)]).map(Value::Table);
    let array = |items: &mut dyn Iterator<Item = &Reply>, len| {
        meter.note_object(len);
        let table = lua.create_table_with_capacity(len, 0)?;
        for (index, item) in (1_usize..).zip(items) {
            table.raw_set(index, to_lua(lua, item, meter)?)?;
        }
        Ok(Value::Table(table))
    };
    meter.spend_allowance(STEPS_PER_VALUE)?;
    match reply {
        Reply::Status(text) => record("ok", text),
        Reply::Error(text) => record("err", text),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) | Reply::BigNumber(bytes) | Reply::Encoded(bytes) => {
            string(bytes)
        }
        Reply::Double(number) => string(format_double(*number).as_bytes()),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => array(&mut items.iter(), items.len()),
        Reply::NestedMap(pairs) => {
            let nested: Vec<_> =
                pairs.iter().map(|(key, value)| Reply::Array(vec![key.clone(), value.clone()])).collect();
            array(&mut nested.iter(), nested.len())
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            array(&mut pairs.iter().flat_map(|(first, second)| [first, second]), pairs.len() * 2)
        }
    }
}

/// Converts a script's result, which may take up to `max_len` bytes.
pub(super) fn to_reply(value: &Value, max_len: usize, meter: &Meter) -> mlua::Result<Reply> {
    ReplyBuilder { bytes_left: max_len, meter }.build(value, 0)
}

/// A conversion with a limit on its size. A table can contain itself, or the same large value many times.
struct ReplyBuilder<'a> {
    bytes_left: usize,
    meter: &'a Meter,
}

impl ReplyBuilder<'_> {
    fn reserve(&mut self, len: usize) -> mlua::Result<()> {
        let left = self.bytes_left.checked_sub(len);
        self.bytes_left = left.ok_or_else(|| self.meter.abort(CommandError::ReplyTooLarge))?;
        self.meter.spend(STEPS_PER_VALUE)
    }

    fn build(&mut self, value: &Value, depth: usize) -> mlua::Result<Reply> {
        self.reserve(value.as_string().map_or(0, |text| text.as_bytes().len()))?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Table(_) if depth == MAX_DEPTH => {
                return Err(mlua::Error::runtime(format!("the script's result is nested more than {MAX_DEPTH} deep")));
            }
            Value::Table(table) => self.build_table(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    fn build_table(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        for field in ["err", "ok", "double", "big_number", "verbatim_string", "map", "set"] {
            self.meter.spend(STEPS_PER_FIELD)?;
            return Ok(match (field, table.raw_get(field)?) {
                ("err" | "ok", Value::String(text)) => {
                    self.reserve(text.as_bytes().len())?;
                    let text = text.to_string_lossy();
                    if field == "err" { Reply::Error(text) } else { Reply::Status(text.into()) }
                }
                ("double", Value::Integer(number)) => Reply::Double(number as f64),
                ("double", Value::Number(number)) => Reply::Double(number),
                ("big_number", Value::String(digits)) => {
                    self.reserve(digits.as_bytes().len())?;
                    let on_one_line = |byte: &u8| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte };
                    Reply::BigNumber(digits.as_bytes().iter().map(on_one_line).collect())
                }
                ("verbatim_string", Value::Table(fields)) => {
                    let Value::String(format) = fields.raw_get("format")? else { continue };
                    let Value::String(text) = fields.raw_get("string")? else { continue };
                    self.reserve(text.as_bytes().len())?;
                    let format = std::array::from_fn(|index| format.as_bytes().get(index).copied().unwrap_or(b' '));
                    Reply::Verbatim(format, Bytes::copy_from_slice(&text.as_bytes()))
                }
                ("map", Value::Table(map)) => Reply::Map(self.build_pairs(&map, depth)?),
                ("set", Value::Table(set)) => {
                    Reply::Set(self.build_pairs(&set, depth)?.into_iter().map(|(member, _)| member).collect())
                }
                _ => continue,
            });
        }
        table.sequence_values().map(|item| self.build(&item?, depth)).collect::<Result<_, _>>().map(Reply::Array)
    }

    fn build_pairs(&mut self, table: &Table, depth: usize) -> mlua::Result<Vec<(Reply, Reply)>> {
        let pairs = table.pairs::<Value, Value>();
        pairs
            .map(|pair| pair.and_then(|(key, value)| Ok((self.build(&key, depth)?, self.build(&value, depth)?))))
            .collect()
    }
}
