//! Lua scripts.
//!
//! Each script runs in a new Lua state, so that it cannot affect another. `sandbox.lua` builds its environment,
//! `meter` limits its work and memory, and `pattern` replaces Lua's pattern matching, which cannot be interrupted.

mod bytecode;
mod convert;
mod libraries;
mod lua_error;
mod meter;
mod pattern;
mod rand48;

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Function, Lua, LuaString, StdLib, Table, Value};

use self::lua_error::{MAX_MESSAGE_BYTES, message_of};
use self::meter::{Meter, STEPS_PER_CALL};
use self::rand48::Rand48;
use super::commands::{Access, Command, lookup, script_keys};
use super::error::{CommandError, Outcome, excerpt};
use super::reply::Reply;
use super::slot::Slot;

/// Maximum length of a script's source.
const MAX_SOURCE_BYTES: usize = 256 << 10;
/// Maximum number of branches. The compiler cannot be interrupted, and its time can grow with their square.
const MAX_BRANCHES: usize = 5000;
/// Number of steps that creating a Lua state takes.
const STEPS_TO_START: usize = 2000;
const CHUNK_NAME: &str = "@user_script";

/// Returns the SHA-1 digest that names a script, in lower-case hex.
pub(crate) fn sha1_hex(source: &[u8]) -> String {
    sha1_smol::Sha1::from(source).digest().to_string()
}

/// Compiles a script without running it, for `SCRIPT LOAD`.
pub(crate) fn check_script(source: &[u8]) -> Result<(), Reply> {
    compile(source).map(drop)
}

fn compile(source: &[u8]) -> Result<Bytes, Reply> {
    let failure = |error| Reply::Error(format!("ERR Error compiling script (new function): {}", message_of(&error)));
    bytecode::compile(CHUNK_NAME, source, || check_size(source), failure)
}

fn check_size(source: &[u8]) -> Result<(), Reply> {
    if source.len() > MAX_SOURCE_BYTES {
        return Err(Reply::Error(format!("ERR the script is longer than {} KiB", MAX_SOURCE_BYTES >> 10)));
    }
    let words = source.split(|byte| !byte.is_ascii_alphabetic());
    let is_branch = |word: &&[u8]| matches!(*word, b"and" | b"or" | b"if" | b"elseif" | b"break" | b"while" | b"until");
    if words.filter(is_branch).count() > MAX_BRANCHES {
        let counted = "the words and, or, if, elseif, break, while and until";
        return Err(Reply::Error(format!(
            "ERR a script can have at most {MAX_BRANCHES} branches, counted as {counted}"
        )));
    }
    Ok(())
}

/// Runs an `EVAL` or `EVAL_RO`. A script that fails keeps its earlier writes, unless it exceeded a limit.
pub(super) fn run(slot: &mut Slot<'_>, command: &Command, args: &[Bytes]) -> Outcome {
    if command.name.starts_with("evalsha") {
        return Ok(Reply::error("NOSCRIPT No matching script. Please use EVAL."));
    }
    let keys = script_keys(args)?;
    let script = Script { source: &args[1], keys, arguments: &args[3 + keys.len()..], access: command.access };
    slot.spend(STEPS_TO_START + script.source.len())?;
    let meter = Rc::new(Meter::new(slot.steps_left, slot.script_time));
    // The source can hold a long string.
    meter.note_object(script.source.len());
    let result = script.run(slot, &meter);
    if let Err(error) = &result {
        meter.observe(error);
    }
    (slot.steps_left, slot.script_time) = (meter.finish()?, meter.time_used());
    Ok(result.unwrap_or_else(|error| Reply::Error(format!("ERR {}", message_of(&error)))))
}

struct Script<'a> {
    source: &'a [u8],
    keys: &'a [Bytes],
    arguments: &'a [Bytes],
    access: Access,
}

impl Script<'_> {
    fn run(&self, slot: &mut Slot<'_>, meter: &Rc<Meter>) -> mlua::Result<Reply> {
        let lua = meter::new_state(StdLib::TABLE | StdLib::STRING | StdLib::MATH)?;
        let main = match compile(self.source) {
            Ok(main) => bytecode::load(&lua, &main)?,
            Err(reply) => return Ok(reply),
        };
        let (max_output, failed_line) = (slot.max_output(), Rc::new(Cell::new(None)));
        let host = host_functions(&lua, slot, meter, &failed_line)?;
        let (succeeded, result): (bool, Value) = lua.scope(|scope| {
            let call = |lua: &Lua, (args, count): (Table, usize)| {
                let reply = match convert::to_arguments(&args, count, meter)? {
                    Ok(args) => meter.lend(slot, |slot| self.call(slot, &args))?,
                    Err(error) => error.into(),
                };
                convert::load(lua, &reply, meter)
            };
            host.raw_set("call", scope.create_function_mut(call)?)?;
            let sandbox = bytecode::compile("=sandbox", include_bytes!("sandbox.lua"), || Ok(()), |error| error)?;
            let launch: Function = bytecode::load(&lua, &sandbox)?.call(&host)?;
            meter.start(&lua)?;
            let [keys, arguments] = [self.keys, self.arguments].map(|items| Reply::bulks(items.iter().cloned()));
            launch.call((main, convert::load(&lua, &keys, meter)?, convert::load(&lua, &arguments, meter)?))
        })?;
        if succeeded {
            return convert::to_reply(&result, max_output, meter);
        }
        let (message, sha) = (failure_message(&result, meter)?, sha1_hex(self.source));
        Ok(Reply::Error(match failed_line.get() {
            Some(line) => format!("{message} script: {sha}, on {CHUNK_NAME}:{line}."),
            // A tail call has replaced the script's frame.
            None => format!("{message} script: {sha}"),
        }))
    }

    /// Runs a command for `redis.call` or `redis.pcall`.
    fn call(&self, slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
        let command = lookup(args).map_err(|error| match error {
            CommandError::Unknown { .. } => CommandError::Invalid("Unknown Redis command called from script"),
            CommandError::Arity(_) => CommandError::Invalid("Wrong number of args calling Redis command from script"),
            other => other,
        })?;
        let reply = match (command.name, args) {
            ("time", _) => Reply::bulks([slot.now.0 / 1000, slot.now.0 % 1000 * 1000].map(|n| n.to_string().into())),
            ("ping", [_]) => Reply::status("PONG"),
            ("ping" | "echo", [_, message]) => Reply::Bulk(message.clone()),
            ("publish" | "spublish", _) => slot.publish(args).map(|()| Reply::Integer(0))?,
            ("keys", [_, pattern]) => Reply::bulks(slot.keys_matching(pattern)?),
            _ if !command.has_handler() => {
                return Err(CommandError::Invalid("This Redis command is not allowed from script"));
            }
            _ if command.access > self.access => {
                return Err(CommandError::Invalid("Write commands are not allowed from read-only scripts."));
            }
            _ => command.execute(slot, args)?,
        };
        slot.check_output(reply.approximate_len())?;
        Ok(reply)
    }
}

/// Creates the functions on which `sandbox.lua` builds, except `call`.
fn host_functions(
    lua: &Lua,
    slot: &mut Slot<'_>,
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
    let generator = Rc::new(Cell::new(Rand48::new(slot.random.next() as u32)));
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
        lua.inspect_stack(level, |frame| frame.current_line().filter(|_| is_script(frame)))?
    })
}

/// Returns the error reply for the value that a script raised.
fn failure_message(raised: &Value, meter: &Meter) -> mlua::Result<String> {
    let text = |text: &LuaString| excerpt(&text.as_bytes(), MAX_MESSAGE_BYTES);
    Ok(match raised {
        Value::Table(table) => match table.raw_get("err")? {
            Value::String(message) => text(&message),
            _ => "ERR unknown error".to_owned(),
        },
        Value::String(message) => {
            meter.observe_message(&message.as_bytes());
            format!("ERR {}", text(message))
        }
        Value::Error(error) => return Err((**error).clone()),
        Value::Nil | Value::Boolean(_) | Value::Integer(_) | Value::Number(_) => format!("ERR {}", raised.to_string()?),
        other => format!("ERR {}", other.type_name()),
    })
}
