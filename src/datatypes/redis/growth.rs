//! The commands and scripts that a bucket accepts once it has reached its `max_bytes`.

use bytes::Bytes;

use super::commands::{Access, Command, Scope, lookup};
use super::error::{CommandError, Outcome};
use super::reply::Reply;
use super::slot::Slot;

/// The writes that remove or move data, or let a consumer do so. They are sorted.
#[rustfmt::skip]
const REMOVALS: &[&str] = &[
    "blmove", "blmpop", "blpop", "brpop", "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin", "del", "expire", "expireat",
    "getdel", "getex", "hdel", "lmove", "lmpop", "lpop", "lrem", "ltrim", "persist", "pexpire", "pexpireat", "rename",
    "renamenx", "rpop", "rpoplpush", "smove", "spop", "srem", "unlink", "xack", "xautoclaim", "xclaim", "xdel",
    "xreadgroup", "xsetid", "xtrim", "zmpop", "zpopmax", "zpopmin", "zrem", "zremrangebylex", "zremrangebyrank",
    "zremrangebyscore",
];

/// Those of the `REMOVALS` whose reply does not show that anything was removed.
const UNPROVEN: &[&str] =
    &["expire", "expireat", "getex", "ltrim", "persist", "pexpire", "pexpireat", "xgroup", "xsetid"];

/// A bucket's size, compared with its `max_bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Fullness {
    #[default]
    HasRoom,
    /// As in Redis, a script may add data once it has removed some. Job queues record each job that they take.
    Full,
    /// The bucket has twice its limit, so that exception ends.
    Overfull,
}

impl Fullness {
    pub(crate) fn of_share(used: f64) -> Self {
        match used {
            2.0.. => Self::Overfull,
            1.0.. => Self::Full,
            _ => Self::HasRoom,
        }
    }
}

impl Command {
    /// Returns whether a full bucket refuses the request. A script's commands are checked as it runs.
    pub(crate) fn adds_data(&self, args: &[Bytes]) -> bool {
        match self.name {
            _ if self.access != Access::Write || self.scope == Scope::Script => false,
            "xgroup" => args[1].get(..6).is_some_and(|start| start.eq_ignore_ascii_case(b"create")),
            name => REMOVALS.binary_search(&name).is_err(),
        }
    }

    /// Returns whether the command records a stream's consumer and its entries, which an overfull bucket refuses.
    pub(crate) fn adds_consumer(&self) -> bool {
        matches!(self.name, "xautoclaim" | "xclaim" | "xreadgroup")
    }
}

/// The check of one script's commands. A script is never stopped halfway with a part of its writes applied.
pub(super) struct GrowthCheck {
    fullness: Fullness,
    has_removed: bool,
}

impl GrowthCheck {
    pub(super) const fn new(fullness: Fullness) -> Self {
        Self { fullness, has_removed: false }
    }

    /// Runs a command, unless the bucket has no room for it.
    pub(super) fn run(&mut self, command: &Command, args: &[Bytes], slot: &mut Slot<'_>) -> Outcome {
        if self.fullness == Fullness::HasRoom
            || command.access != Access::Write
            || replaces_no_shorter_string(command, args, slot)?
        {
            return command.execute(slot, args);
        }
        let adds_data = command.adds_data(args);
        if adds_data && !self.has_removed {
            return Err(CommandError::BucketFull);
        }
        if self.fullness == Fullness::Overfull && (adds_data || command.adds_consumer()) {
            return Err(CommandError::BucketOverfull);
        }
        command
            .execute(slot, args)
            .inspect(|reply| self.has_removed |= !found_nothing(reply) && !UNPROVEN.contains(&command.name))
    }
}

/// Returns whether a command sets a string that is at least as long already, as the renewal of a lock does.
fn replaces_no_shorter_string(command: &Command, args: &[Bytes], slot: &mut Slot<'_>) -> Result<bool, CommandError> {
    let value = match command.name {
        "set" | "getset" => &args[2],
        "setex" | "psetex" => &args[3],
        _ => return Ok(false),
    };
    let query = [Bytes::from_static(b"strlen"), args[1].clone()];
    match lookup(&query)?.execute(slot, &query) {
        Ok(Reply::Integer(length)) => Ok(length > 0 && length as usize >= value.len()),
        Ok(_) | Err(CommandError::WrongType) => Ok(false),
        Err(error) => Err(error),
    }
}

const fn found_nothing(reply: &Reply) -> bool {
    match reply {
        Reply::Array(items) | Reply::Set(items) => items.is_empty(),
        Reply::Pairs(pairs) => pairs.is_empty(),
        other => matches!(other, Reply::Null | Reply::NullArray | Reply::Integer(0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datatypes::redis::find;

    #[test]
    fn removals_are_sorted_write_commands() {
        assert!(REMOVALS.is_sorted());
        for name in REMOVALS {
            assert_eq!(find(name.as_bytes()).unwrap().access, Access::Write, "{name}");
        }
    }
}
