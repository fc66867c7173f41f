//! The libraries that Redis adds to Lua. Each is created when a script first names it.

mod bit;
mod cjson;
mod cmsgpack;
mod packing;

use std::rc::Rc;

use mlua::{FromLuaMulti, IntoLuaMulti, Lua, Table, Value};

use super::meter::{Meter, STEPS_PER_CALL};

/// Maximum nesting of the tables that are encoded or decoded.
const MAX_DEPTH: usize = 64;
/// Number of steps that encoding or decoding one value takes.
const STEPS_PER_VALUE: usize = 10;

/// A library under construction.
struct Library<'a> {
    lua: &'a Lua,
    meter: &'a Rc<Meter>,
    table: Table,
}

impl Library<'_> {
    fn add<A: FromLuaMulti, R: IntoLuaMulti>(
        &self,
        name: &str,
        function: impl Fn(&Lua, &Meter, A) -> mlua::Result<R> + 'static,
    ) -> mlua::Result<()> {
        let meter = Rc::clone(self.meter);
        let metered = move |lua: &Lua, args| meter.spend(STEPS_PER_CALL).and_then(|()| function(lua, &meter, args));
        self.table.raw_set(name, self.lua.create_function(metered)?)
    }
}

/// Returns the library with this name, if there is one.
pub(super) fn create(lua: &Lua, name: &[u8], meter: &Rc<Meter>) -> mlua::Result<Option<Table>> {
    let fill = match name {
        b"bit" => bit::fill,
        b"cjson" => cjson::fill,
        b"cmsgpack" => cmsgpack::fill,
        b"struct" => packing::fill,
        _ => return Ok(None),
    };
    let library = Library { lua, meter, table: lua.create_table()? };
    fill(&library).map(|()| Some(library.table))
}

fn fail<T>(message: impl std::fmt::Display) -> mlua::Result<T> {
    Err(mlua::Error::runtime(message))
}

fn number_of(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_integer().map(|number| number as f64))
}

/// Counts the bytes that a function copies. The price also limits the memory outside the Lua heap.
fn spend_on_bytes(meter: &Meter, len: usize) -> mlua::Result<()> {
    meter.spend(STEPS_PER_VALUE + len / 4)
}

/// Returns the number of a table's entries, and its greatest key if all keys are positive integers.
fn shape(table: &Table, meter: &Meter) -> mlua::Result<(usize, Option<usize>)> {
    let mut count = 0;
    let mut greatest = Some(0);
    table.for_each(|key: Value, _: Value| {
        let index = number_of(&key).filter(|number| *number >= 1.0 && number.fract() == 0.0);
        count += 1;
        greatest = greatest.zip(index).map(|(greatest, index)| (index as usize).max(greatest));
        meter.spend(STEPS_PER_VALUE)
    })?;
    Ok((count, greatest))
}
