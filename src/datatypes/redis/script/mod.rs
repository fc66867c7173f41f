//! Lua scripts.
//!
//! A script runs in an `interpreter`, whose environment `sandbox.lua` builds.
//! `meter` limits its work and memory, and `pattern` replaces Lua's pattern matching, which cannot be interrupted.

mod bytecode;
mod convert;
mod interpreter;
mod libraries;
mod lua_error;
mod meter;
mod pattern;
mod rand48;

use bytes::Bytes;
use mlua::{Lua, LuaString, Table, Value};

pub(crate) use self::interpreter::sha1_hex;
use self::interpreter::{CHUNK_NAME, Interpreter};
use self::lua_error::{MAX_MESSAGE_BYTES, message_of};
use self::meter::Meter;
use self::rand48::Rand48;
use super::commands::{Access, Command, lookup, script_keys};
use super::error::{CommandError, Outcome, excerpt};
use super::growth::{Fullness, GrowthCheck};
use super::limits::ALLOWANCE_PER_SCRIPT;
use super::reply::Reply;
use super::slot::Slot;

/// Maximum length of a script's source.
const MAX_SOURCE_BYTES: usize = 256 << 10;
/// Maximum number of branches. The compiler cannot be interrupted, and its time can grow with their square.
const MAX_BRANCHES: usize = 5000;
/// Number of steps that preparing an interpreter takes.
const STEPS_TO_START: usize = 2000;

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

/// Runs the scripts of one program.
pub(super) struct Scripts {
    /// The interpreter of the last script.
    last: Option<Interpreter>,
    may_have_several: bool,
    fullness: Fullness,
}

impl Scripts {
    pub(super) const fn new(may_have_several: bool, fullness: Fullness) -> Self {
        Self { last: None, may_have_several, fullness }
    }

    /// Runs an `EVAL` or `EVAL_RO`. A script that fails keeps its earlier writes, unless it exceeded a limit.
    pub(super) fn run(&mut self, slot: &mut Slot<'_>, command: &Command, args: &[Bytes]) -> Outcome {
        if command.name.starts_with("evalsha") {
            return Ok(Reply::error("NOSCRIPT No matching script. Please use EVAL."));
        }
        let keys = script_keys(args)?;
        let script = Script {
            source: &args[1],
            keys,
            arguments: &args[3 + keys.len()..],
            access: command.access,
            fullness: self.fullness,
        };
        let error_reply = |error| Reply::Error(format!("ERR {}", message_of(&error)));
        if !slot.lacks_pages() {
            slot.budget.refill(ALLOWANCE_PER_SCRIPT);
        }
        slot.budget.spend_allowance(STEPS_TO_START)?;
        let reusable = self.last.take().filter(Interpreter::is_reusable);
        let mut interpreter = match reusable.map_or_else(|| Interpreter::new(self.may_have_several), Ok) {
            Ok(interpreter) => interpreter,
            Err(error) => return Ok(error_reply(error)),
        };
        interpreter.meter.begin(slot.budget);
        let result = script.run(slot, &mut interpreter).inspect_err(|error| interpreter.meter.observe(error));
        slot.budget = interpreter.meter.finish()?;
        if self.may_have_several && result.is_ok() {
            self.last = Some(interpreter);
        }
        Ok(result.unwrap_or_else(error_reply))
    }
}

struct Script<'a> {
    source: &'a Bytes,
    keys: &'a [Bytes],
    arguments: &'a [Bytes],
    access: Access,
    fullness: Fullness,
}

impl Script<'_> {
    fn run(&self, slot: &mut Slot<'_>, interpreter: &mut Interpreter) -> mlua::Result<Reply> {
        let main = match interpreter.load(self.source, || compile(self.source))? {
            Ok(main) => main,
            Err(reply) => return Ok(reply),
        };
        let Interpreter { lua, meter, launch, failed_line, generator, .. } = &*interpreter;
        // The source can hold a long string.
        meter.note_object(self.source.len());
        failed_line.set(None);
        generator.set(Rand48::new(slot.random.next() as u32));
        let mut growth = GrowthCheck::new(self.fullness);
        let (succeeded, result): (bool, Value) = lua.scope(|scope| {
            let call = |lua: &Lua, (args, count): (Table, usize)| {
                let reply = match convert::to_arguments(&args, count, meter)? {
                    Ok(args) => meter.lend(slot, |slot| self.call(slot, &mut growth, &args))?,
                    Err(error) => error.into(),
                };
                convert::load(lua, &reply, meter)
            };
            let [keys, arguments] = [self.keys, self.arguments].map(|items| Reply::bulks(items.iter().cloned()));
            let call = scope.create_function_mut(call)?;
            launch.call((main, call, convert::load(lua, &keys, meter)?, convert::load(lua, &arguments, meter)?))
        })?;
        if succeeded {
            return convert::to_reply(&result, slot.max_output(), meter);
        }
        let message = failure_message(&result, meter)?;
        let sha = sha1_hex(self.source);
        Ok(Reply::Error(match failed_line.get() {
            Some(line) => format!("{message} script: {sha}, on {CHUNK_NAME}:{line}."),
            // A tail call has replaced the script's frame.
            None => format!("{message} script: {sha}"),
        }))
    }

    /// Runs a command for `redis.call` or `redis.pcall`.
    fn call(&self, slot: &mut Slot<'_>, growth: &mut GrowthCheck, args: &[Bytes]) -> Outcome {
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
            _ => growth.run(command, args, slot)?,
        };
        slot.check_output(reply.approximate_len())?;
        Ok(reply)
    }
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
