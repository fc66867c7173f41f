//! A sequence of commands that runs atomically.

use bytes::Bytes;

use super::collection::paged::tree_of;
use super::commands::{Access, Command, Scope, find, lookup};
use super::error::{CommandError, Outcome};
use super::growth::Fullness;
use super::outside::{Listings, Requests};
use super::reply::{Protocol, Reply};
pub(crate) use super::slot::Context;
use super::slot::{Keys, Slot, Source};
use crate::datatypes::btree::Pages;
use crate::protocol::types::Wall;
use crate::protocol::types::entry::{Change, Entry, Rejection};
use crate::protocol::types::version::Version;

/// A single command, or the commands between `MULTI` and `EXEC`.
///
/// The output has one encoded reply for each command. As in Redis, a command that fails does not undo the others. A
/// program changes nothing if
///
/// - the key's version is not the watched one ([`Rejection::ConditionFailed`]),
/// - the final value has grown beyond `max_value` ([`Rejection::ValueTooLarge`]),
/// - it runs on one key and uses another or lacks a page, for which see [`needs_other_keys`],
/// - its output exceeds `room`, for which see [`needed_room`], or
/// - it exceeds a limit on work, memory or output, which every reply then reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Program {
    /// Each command's name and arguments. A script is an `EVAL` or `EVAL_RO` with its source.
    pub(crate) commands: Vec<Vec<Bytes>>,
    pub(crate) protocol: Protocol,
    /// The version that a read returned at `WATCH`, whether or not the key had a value.
    pub(crate) watched: Option<Version>,
    /// The seed of random choices, such as those of `SPOP`.
    pub(crate) seed: u64,
    /// The bytes of output that the caller has memory for.
    pub(crate) room: Option<u64>,
    /// The limit on what scripts may add. It is not sent to a proposer, so in a full bucket they run as transactions.
    pub(crate) fullness: Fullness,
}

/// Size of a value from which decoding it takes about as long as moving the work to another thread.
const HEAVY_BYTES: usize = 32 << 10;
/// Size from which an output is allocated whole, since growing would copy it. An earlier run has measured its room.
const LARGE_OUTPUT_BYTES: usize = 256 << 10;
/// The first byte of the output of a program that lacks room. No reply starts with it.
const NO_ROOM: &str = "?";

/// Returns the room that a program needs, if its output says that it had too little.
pub(crate) fn needed_room(output: &[u8]) -> Option<usize> {
    std::str::from_utf8(output.strip_prefix(NO_ROOM.as_bytes())?).ok()?.parse().ok()
}

/// The output of a program on one key that has used another, or has lacked a page.
const OTHER_KEYS: &[u8] = b"?keys";

/// Returns whether a program must run again with [`Program::run_across`].
pub(crate) fn needs_other_keys(output: &[u8]) -> bool {
    output == OTHER_KEYS
}

/// Returns the limit that a program's commands exceed together, if its output reports one.
pub(crate) fn exceeded_limit(output: &[u8]) -> Option<CommandError> {
    let first_error = output.strip_prefix(b"-")?;
    let mut limits = [CommandError::ReplyTooLarge, CommandError::TooManySteps].into_iter();
    let limit = limits.find(|limit| first_error.starts_with(limit.to_string().as_bytes()))?;
    is_cancelled(output).then_some(limit)
}

/// Returns whether every reply is the same error, which says that nothing was changed. A script can return such a text, so
/// [`Program::run_across`] makes it true.
pub(crate) fn is_cancelled(output: &[u8]) -> bool {
    let first = output
        .strip_prefix(b"-ERR ")
        .or_else(|| output.strip_prefix(b"-OOM "))
        .and_then(|_| output.split_inclusive(|byte| *byte == b'\n').next());
    first.is_some_and(|first| may_be_cancelled(first) && output.chunks(first.len()).all(|reply| reply == first))
}

/// Returns whether some part of an output can count as [cancelled](is_cancelled).
pub(crate) fn may_be_cancelled(output: &[u8]) -> bool {
    const CANCELLED: &[u8] = b", so nothing was changed";
    output.windows(CANCELLED.len()).any(|text| text == CANCELLED)
}

impl Program {
    /// Creates a program of one command.
    pub(crate) fn single(command: Vec<Bytes>, protocol: Protocol, seed: u64) -> Self {
        Self { commands: vec![command], protocol, watched: None, seed, room: None, fullness: Fullness::HasRoom }
    }

    /// Returns whether no command can change the key, so that [`Program::read`] can run the program.
    pub(crate) fn is_read_only(&self) -> bool {
        let mut commands = self.commands.iter().filter_map(|args| find(args.first()?));
        commands.all(|command| matches!(command.access, Access::None | Access::Read))
    }

    /// Returns whether running the program on `current` can take long.
    pub(crate) fn is_heavy(&self, current: Option<&Entry>) -> bool {
        let is_large = |entry: &Entry| entry.value.len() > HEAVY_BYTES && entry.content_type.is_some();
        // These can repeat an element many times, or backtrack in a pattern.
        let may_loop = |command: &Command| {
            command.scope == Scope::Script || command.name.ends_with("scan") || command.name.contains("rand")
        };
        let is_paged = current.is_some_and(|entry| tree_of(entry).is_some());
        let may_loop = |command: &Command| may_loop(command) || (is_paged && command.is_linear);
        current.is_some_and(is_large)
            || self.commands.iter().flatten().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>() > 4 * HEAVY_BYTES
            || self.commands.iter().filter_map(|args| find(args.first()?)).any(may_loop)
    }

    /// Runs a read-only program on the entry and version that a read returned, and returns its output.
    pub(crate) fn read(
        &self,
        current: Option<&Entry>,
        version: Version,
        now: Wall,
        pages: &Pages,
    ) -> Result<Bytes, Rejection> {
        self.run(current, version, Context::unlimited(now, pages)).map(|(_, output)| output)
    }

    pub(crate) fn has_script(&self) -> bool {
        self.commands.iter().filter_map(|args| find(args.first()?)).any(|command| command.scope == Scope::Script)
    }

    /// Returns the keys that the commands declare.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.commands.iter().filter_map(|args| lookup(args).ok()?.keys(args).ok()).flatten()
    }

    /// Returns whether the program only stores a string, whatever the key holds.
    pub(crate) fn only_overwrites(&self) -> bool {
        let ([args], None) = (&self.commands[..], self.watched) else { return false };
        lookup(args).is_ok_and(|command| matches!(command.name, "set" | "setex" | "psetex") && command.is_plain(args))
    }

    /// Returns whether each command that writes only adds to a number or changes an expiry.
    pub(crate) fn only_counts_or_touches(&self) -> bool {
        let mut commands = self.commands.iter().filter_map(|args| find(args.first()?));
        commands.all(|command| match command.name {
            "incr" | "incrby" | "incrbyfloat" | "decr" | "decrby" | "hincrby" | "hincrbyfloat" => true,
            "expire" | "pexpire" | "expireat" | "pexpireat" | "persist" | "getex" => true,
            _ => matches!(command.access, Access::None | Access::Read),
        })
    }

    /// Computes the change and the output. `current` is the unexpired value of the first key that a command declares.
    pub(crate) fn run(
        &self,
        current: Option<&Entry>,
        version: Version,
        context: Context<'_>,
    ) -> Result<(Change, Bytes), Rejection> {
        if self.watched.is_some_and(|watched| watched != version) {
            return Err(Rejection::ConditionFailed);
        }
        let pages = context.pages;
        let mut slot = Slot::new(Keys::One(self.keys().next(), current), context);
        match self.execute(&mut slot) {
            Ok(output) => match slot.into_change() {
                _ if pages.is_incomplete() => Ok((Change::Keep, OTHER_KEYS.into())),
                change => Ok((change?, output)),
            },
            Err(output) => Ok((Change::Keep, output)),
        }
    }

    /// Runs programs on one key in turn, so that its value is decoded and encoded once, and ignores `watched`. Returns `None`
    /// if one of them must change nothing, in which case each has to run alone.
    pub(crate) fn run_together(
        programs: &[&Self],
        current: Option<&Entry>,
        context: Context<'_>,
    ) -> Option<(Change, Vec<Bytes>)> {
        let pages = context.pages;
        let mut slot = Slot::new(Keys::One(Some(programs.first()?.keys().next()?), current), context);
        let outputs: Vec<_> = programs.iter().map(|program| program.execute(&mut slot)).collect();
        if slot.lacks_pages() {
            return Some((Change::Keep, vec![OTHER_KEYS.into(); programs.len()]));
        }
        let outputs = outputs.into_iter().collect::<Result<_, _>>().ok()?;
        let change = slot.into_change().ok()?;
        if pages.is_incomplete() { None } else { Some((change, outputs)) }
    }

    /// Computes the changes and the output on any keys, and ignores `watched`. `read` is called once for each key.
    ///
    /// `tree_seed` is a random number, if the collections may get pages.
    pub(crate) fn run_across(
        &self,
        read: Source<'_>,
        listings: &Listings,
        requests: &mut Requests,
        context: Context<'_>,
        tree_seed: Option<u128>,
    ) -> Result<(Vec<(Bytes, Change)>, Bytes), Rejection> {
        let mut slot = Slot::new(Keys::Any(read, listings), context);
        let output = self.execute(&mut slot);
        let Requests { messages, patterns } = std::mem::take(&mut slot.requests);
        *requests = Requests { messages: Vec::new(), patterns };
        match output {
            Ok(output) if requests.patterns.is_empty() && !is_cancelled(&output) => {
                let changes = slot.into_changes(tree_seed)?;
                requests.messages = messages;
                Ok((changes, output))
            }
            Ok(output) | Err(output) => Ok((Vec::new(), output)),
        }
    }

    /// Returns the output, as an error if the program must change nothing.
    fn execute(&self, slot: &mut Slot<'_>) -> Result<Bytes, Bytes> {
        slot.begin(self.seed);
        let output = self.execute_commands(slot);
        if slot.lacks_pages() { Err(OTHER_KEYS.into()) } else { output }
    }

    fn execute_commands(&self, slot: &mut Slot<'_>) -> Result<Bytes, Bytes> {
        let mut output = Vec::new();
        // An output that exceeds the room is only measured.
        let mut dropped = 0;
        let mut scripts = Scripts::new(self.commands.len() > 1, self.fullness);
        for args in &self.commands {
            match Self::reply_to(args, slot, &mut scripts, dropped + output.len()) {
                Ok(reply) => reply.encode(self.protocol, &mut output),
                Err(CommandError::OtherKey) => return Err(OTHER_KEYS.into()),
                Err(error) if error.aborts_program() => return Err(self.fail_all(error)),
                Err(error) => Reply::from(error).encode(self.protocol, &mut output),
            }
            if self.room.is_some_and(|room| (dropped + output.len()) as u64 > room) {
                dropped += output.len();
                output.clear();
            } else if let Some(room) = self.room
                && output.len() > LARGE_OUTPUT_BYTES
            {
                output.reserve_exact((room as usize).min(slot.max_output()).saturating_sub(output.len()));
            }
        }
        if dropped > 0 {
            return Err(format!("{NO_ROOM}{dropped}").into());
        }
        Ok(output.into())
    }

    fn reply_to(args: &[Bytes], slot: &mut Slot<'_>, scripts: &mut Scripts, output_len: usize) -> Outcome {
        let command = lookup(args)?;
        let reply = match command.scope {
            Scope::Script => scripts.run(slot, command, args)?,
            Scope::Connection if command.publishes() => slot.publish(args).map(|()| Reply::Integer(0))?,
            _ => command.execute(slot, args)?,
        };
        slot.check_output(output_len + reply.approximate_len())?;
        Ok(reply)
    }

    fn fail_all(&self, error: CommandError) -> Bytes {
        let mut reply = Vec::new();
        Reply::from(error).encode(self.protocol, &mut reply);
        reply.repeat(self.commands.len()).into()
    }
}

#[cfg(feature = "redis")]
use super::script::Scripts;

#[cfg(not(feature = "redis"))]
struct Scripts;

#[cfg(not(feature = "redis"))]
impl Scripts {
    const fn new(_: bool, _: Fullness) -> Self {
        Self
    }

    fn run(&mut self, _: &mut Slot<'_>, command: &Command, _: &[Bytes]) -> Outcome {
        let reason = "the key's node was built without the redis feature";
        Err(CommandError::Unsupported { name: command.name, reason })
    }
}
