//! A Lua state with the sandbox's environment.
//!
//! The scripts of one program share it until one changes a global or a library, so no script can affect another. Programs
//! never share one, so that a script takes the same steps on every node.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Function, Lua, LuaString, StdLib, Table, Value};

use super::meter::{self, Meter, STEPS_PER_CALL};
use super::rand48::Rand48;
use super::{bytecode, libraries, pattern};
use crate::datatypes::redis::budget::Budget;
use crate::datatypes::redis::reply::Reply;

pub(super) const CHUNK_NAME: &str = "@user_script";
/// Size of the heap up to which a state is reused. What it holds counts against the next script's limit.
const MAX_REUSED_BYTES: usize = 8 << 20;
/// Number of loaded functions that a state keeps.
const MAX_FUNCTIONS: usize = 64;

/// Returns the SHA-1 digest that names a script, in lower-case hex.
pub(crate) fn sha1_hex(source: &[u8]) -> String {
    sha1_smol::Sha1::from(source).digest().to_string()
}

pub(super) struct Interpreter {
    pub(super) lua: Lua,
    pub(super) meter: Rc<Meter>,
    /// Runs a script's function.
    pub(super) launch: Function,
    /// The line at which the script raised an error.
    pub(super) failed_line: Rc<Cell<Option<usize>>>,
    pub(super) generator: Rc<Cell<Rand48>>,
    is_unchanged: Function,
    /// The function of each source.
    functions: BTreeMap<Bytes, Function>,
}

impl Interpreter {
    pub(super) fn new(may_be_reused: bool) -> mlua::Result<Self> {
        let lua = meter::new_state(StdLib::TABLE | StdLib::STRING | StdLib::MATH)?;
        let meter = Rc::new(Meter::new());
        let failed_line = Rc::default();
        let generator = Rc::new(Cell::new(Rand48::new(0)));
        let host = host_functions(&lua, &generator, &meter, &failed_line)?;
        let sandbox = bytecode::compile("=sandbox", include_bytes!("sandbox.lua"), || Ok(()), |error| error)?;
        let (launch, is_unchanged) = bytecode::load(&lua, &sandbox)?.call((host, may_be_reused))?;
        meter.start(&lua)?;
        Ok(Self { lua, meter, launch, failed_line, generator, is_unchanged, functions: BTreeMap::new() })
    }

    pub(super) fn is_reusable(&self) -> bool {
        self.meter.begin(Budget::FULL);
        self.lua.used_memory() <= MAX_REUSED_BYTES && self.is_unchanged.call(()).unwrap_or(false)
    }

    /// Returns a script's function, or the error reply of `compile`.
    pub(super) fn load(
        &mut self,
        source: &Bytes,
        compile: impl FnOnce() -> Result<Bytes, Reply>,
    ) -> mlua::Result<Result<Function, Reply>> {
        if let Some(function) = self.functions.get(source) {
            return Ok(Ok(function.clone()));
        }
        self.meter.spend_allowance(source.len())?;
        let compiled = match compile() {
            Ok(compiled) => compiled,
            Err(reply) => return Ok(Err(reply)),
        };
        let function = self.meter.allocate(&self.lua, || bytecode::load(&self.lua, &compiled))?;
        if self.functions.len() < MAX_FUNCTIONS {
            self.functions.insert(source.clone(), function.clone());
        }
        Ok(Ok(function))
    }
}

/// Creates the functions on which `sandbox.lua` builds.
fn host_functions(
    lua: &Lua,
    generator: &Rc<Cell<Rand48>>,
    meter: &Rc<Meter>,
    failed_line: &Rc<Cell<Option<usize>>>,
) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let metered = Rc::clone(meter);
    host.raw_set(
        "spend",
        lua.create_function(move |_, steps: f64| metered.spend(STEPS_PER_CALL.max(steps as usize)))?,
    )?;
    let metered = Rc::clone(meter);
    host.raw_set("caught", lua.create_function(move |lua, error: Value| metered.catch(lua, error))?)?;
    let metered = Rc::clone(meter);
    host.raw_set("search", lua.create_function(move |lua, args| pattern::search(lua, args, &metered))?)?;
    let metered = Rc::clone(meter);
    let sha1 = move |_: &Lua, text: LuaString| {
        metered.spend(STEPS_PER_CALL + text.as_bytes().len()).map(|()| sha1_hex(&text.as_bytes()))
    };
    host.raw_set("sha1", lua.create_function(sha1)?)?;
    let metered = Rc::clone(meter);
    let library = move |lua: &Lua, name: LuaString| libraries::create(lua, &name.as_bytes(), &metered);
    host.raw_set("library", lua.create_function(library)?)?;
    let generator = Rc::clone(generator);
    let seeded = Rc::clone(&generator);
    let seed = move |_: &Lua, seed: f64| {
        seeded.set(Rand48::new(seed as i64 as u32));
        Ok(())
    };
    host.raw_set("seed", lua.create_function(seed)?)?;
    let random = move |_: &Lua, ()| {
        generator.set(generator.get().next());
        Ok(generator.get().fraction())
    };
    host.raw_set("random", lua.create_function(random)?)?;
    let failed_line = Rc::clone(failed_line);
    let locate = move |lua: &Lua, error: Value| {
        failed_line.set(current_line(lua));
        Ok(error)
    };
    host.raw_set("locate", lua.create_function(locate)?)?;
    Ok(host)
}

/// Returns the line that the script is executing, if one of the innermost calls belongs to it.
fn current_line(lua: &Lua) -> Option<usize> {
    (0..16).find_map(|level| {
        let is_script = |frame: &mlua::debug::Debug<'_>| frame.source().source.as_deref() == Some(CHUNK_NAME);
        lua.inspect_stack(level, |frame| if is_script(frame) { frame.current_line() } else { None })?
    })
}
