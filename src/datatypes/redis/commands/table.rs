//! The table of all commands.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

use self::KeyPositions::{
    AllButFirst, AllButLast, Counted, CountedAfterTimeout, Every, First, FirstTwo, Second, Streams,
};
use super::args::{Keyword, integer};
use super::mergeable::Merging::{self, Always, Delete, Edit, Expiry, Increment, Never, Read};
use super::{
    algebra, bitfield, bitmap, blocking, expiry, hash, keys, list, mergeable, moves, set, sorted_set, stream, string,
};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::slot::Slot;
use crate::protocol::causality::mergeable::DataType::{Counter, Map, Set};

/// The right that a command needs on its bucket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Access {
    None,
    Read,
    Write,
    Manage,
}

/// The state that a command works on, which decides where it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// The key in the first argument. It runs in a program.
    Key,
    /// A key in every `step` arguments. It runs in a program, or the listener splits it by key.
    Keys { step: usize },
    /// Keys in other positions, which only a program can serve.
    Across(KeyPositions),
    /// Any keys, of which it declares some after the script and their number. It runs in a program once it has its source.
    Script,
    /// All keys of a database. The listener runs it.
    Keyspace,
    /// The connection or the node. The listener runs it.
    Connection,
    /// Nothing, for this reason.
    Unsupported(&'static str),
}

/// The arguments of a command that are keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyPositions {
    /// The first argument, for a command that needs the key's name.
    First,
    FirstTwo,
    /// The argument after a subcommand.
    Second,
    Every(usize),
    AllButFirst,
    AllButLast,
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// The keys follow a timeout and their number.
    CountedAfterTimeout,
    /// The keys follow their number, which follows this many other keys.
    Counted(usize),
}

/// The implementation of a command. It receives the arguments in a number that fits the arity: for [`Scope::Key`] those
/// after the key, which is selected, and otherwise those after the name.
type Handler = fn(&mut Slot<'_>, &[Bytes]) -> Outcome;

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    /// The name in lower case.
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. A negative number is a minimum.
    pub(crate) arity: i16,
    pub(crate) access: Access,
    pub(crate) scope: Scope,
    /// Whether a bucket without atomic operations can serve some form of it; see [`Command::is_plain`].
    pub(crate) plain: bool,
    /// Its support in buckets of counters, sets and maps; see [`Command::merging`].
    pub(super) merging: Merging,
    /// The difference from Redis, in Markdown, or an empty string.
    pub(crate) difference: &'static str,
    handler: Option<Handler>,
    /// Whether its time can grow with the value, whatever the size of its arguments.
    pub(in crate::datatypes::redis) is_linear: bool,
}

/// Returns all commands, including the unsupported ones.
pub(crate) fn all_commands() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().flat_map(|(_, commands)| *commands).chain(UNSUPPORTED_COMMANDS.iter())
}

/// Returns the command with this name, in any case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Command> {
    static BY_NAME: LazyLock<BTreeMap<Keyword, &Command>> =
        LazyLock::new(|| all_commands().map(|command| (Keyword::of(command.name.as_bytes()), command)).collect());
    BY_NAME.get(&Keyword::of(name)).copied()
}

/// Returns a request's command, if it is supported and has a valid number of arguments.
pub(crate) fn lookup(args: &[Bytes]) -> Result<&'static Command, CommandError> {
    let command = args.first().and_then(|name| find(name)).ok_or_else(|| CommandError::unknown(args))?;
    let required = usize::from(command.arity.unsigned_abs());
    match command.scope {
        Scope::Unsupported(reason) => Err(CommandError::Unsupported { name: command.name, reason }),
        _ if args.len() < required || (command.arity > 0 && args.len() > required) => {
            Err(CommandError::Arity(command.name))
        }
        Scope::Keys { step } | Scope::Across(Every(step)) if !(args.len() - 1).is_multiple_of(step) => {
            Err(CommandError::Arity(command.name))
        }
        _ => Ok(command),
    }
}

impl Command {
    /// Returns the keys in a request that [`lookup`] accepted. It fails only for a script with a wrong number of keys.
    pub(crate) fn keys<'a>(
        &self,
        args: &'a [Bytes],
    ) -> Result<impl Iterator<Item = &'a Bytes> + Clone + use<'a>, CommandError> {
        let mut leading = &args[..0];
        // The command reports a wrong number.
        let counted = |at: usize| {
            let count = integer(&args[at]).ok().and_then(|count| usize::try_from(count).ok());
            count.and_then(|count| args[at + 1..].get(..count)).unwrap_or_default()
        };
        let (keys, step) = match self.scope {
            Scope::Key | Scope::Across(First) => (&args[1..2], 1),
            Scope::Across(Second) => (args.get(2..3).unwrap_or_default(), 1),
            Scope::Across(AllButFirst) => (&args[2..], 1),
            Scope::Across(AllButLast) => (&args[1..args.len() - 1], 1),
            Scope::Across(Streams) => (stream::stream_keys(&args[1..]), 1),
            Scope::Across(CountedAfterTimeout) => (counted(2), 1),
            Scope::Keys { step } | Scope::Across(Every(step)) => (&args[1..], step),
            Scope::Across(FirstTwo) => (&args[1..3], 1),
            Scope::Across(Counted(skipped)) => {
                leading = &args[1..=skipped];
                (counted(skipped + 1), 1)
            }
            Scope::Script => (script_keys(args)?, 1),
            Scope::Keyspace | Scope::Connection | Scope::Unsupported(_) => (&args[..0], 1),
        };
        // Libraries pass a prefix of keys among a script's keys, and that prefix can be empty.
        let is_script = self.scope == Scope::Script;
        Ok(leading.iter().chain(keys.iter().step_by(step)).filter(move |key| !(is_script && key.is_empty())))
    }

    /// Returns whether an `lww` bucket, or a cache with a source, can serve the request.
    ///
    /// Such a request is a read, a delete, or a write whose effect does not depend on the current value. Running that
    /// write on an absent key gives the entry to store.
    pub(crate) fn is_plain(&self, args: &[Bytes]) -> bool {
        let needs_value = |arg: &Bytes| matches!(&*Keyword::of(arg), b"nx" | b"xx" | b"get" | b"keepttl");
        self.plain && !(self.name == "set" && args.iter().skip(3).any(needs_value))
    }

    /// Returns how a bucket of counters, sets or maps runs the request.
    pub(crate) const fn merging(&self, args: &[Bytes]) -> Merging {
        if matches!(self.merging, Expiry) && args.len() > 3 { Merging::ConditionalExpiry } else { self.merging }
    }

    /// Returns whether the command can run in a program, other than as a script.
    pub(in crate::datatypes::redis) const fn has_handler(&self) -> bool {
        self.handler.is_some()
    }

    /// Runs a request that [`lookup`] accepted.
    pub(in crate::datatypes::redis) fn execute(&self, slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
        let reason = "it does not work on keys";
        let handler = self.handler.ok_or(CommandError::Unsupported { name: self.name, reason })?;
        let outcome = match self.scope {
            Scope::Key => handler(slot.select(&args[1])?, &args[2..]),
            _ => handler(slot, &args[1..]),
        };
        slot.finish_command(self.is_linear)?;
        outcome
    }

    pub(crate) fn publishes(&self) -> bool {
        matches!(self.name, "publish" | "spublish")
    }

    const fn new(name: &'static str, arity: i16, access: Access, scope: Scope) -> Self {
        Self {
            name,
            arity,
            access,
            scope,
            plain: false,
            merging: Never,
            difference: "",
            handler: None,
            is_linear: false,
        }
    }

    const fn plain(self) -> Self {
        Self { plain: true, ..self }
    }

    const fn merges(self, merging: Merging) -> Self {
        Self { merging, ..self }
    }

    const fn linear(self) -> Self {
        Self { is_linear: true, ..self }
    }

    const fn key_every(self, step: usize) -> Self {
        Self { scope: Scope::Keys { step }, ..self }
    }

    const fn across(self, positions: KeyPositions) -> Self {
        Self { scope: Scope::Across(positions), ..self }
    }

    const fn differs(self, difference: &'static str) -> Self {
        Self { difference, ..self }
    }
}

/// Returns the keys of an `EVAL` or `EVALSHA`.
pub(in crate::datatypes::redis) fn script_keys(args: &[Bytes]) -> Outcome<&[Bytes]> {
    let count =
        usize::try_from(integer(&args[2])?).or(Err(CommandError::Invalid("Number of keys can't be negative")))?;
    let too_many = CommandError::Invalid("Number of keys can't be greater than number of args");
    args[3..].get(..count).ok_or(too_many)
}

const fn read(name: &'static str, arity: i16, handler: Handler) -> Command {
    Command { handler: Some(handler), ..Command::new(name, arity, Access::Read, Scope::Key) }
}

const fn write(name: &'static str, arity: i16, handler: Handler) -> Command {
    Command { access: Access::Write, ..read(name, arity, handler) }
}

const fn keyspace(name: &'static str, arity: i16, access: Access) -> Command {
    Command::new(name, arity, access, Scope::Keyspace).plain().merges(Always)
}

const fn connection(name: &'static str, arity: i16) -> Command {
    Command::new(name, arity, Access::None, Scope::Connection).plain().merges(Always)
}

const fn script(name: &'static str, access: Access) -> Command {
    Command::new(name, -3, access, Scope::Script).differs("See [scripts](#scripts)")
}

const PER_KEY: &str = "Has the [limits of a transaction](../guides/redis.md#transactions). Not atomic in a bucket without atomic operations";
const WATCHED_KEY: &str = "The keys must be in one database. A cache compares contents, and can miss a change";
const DECIMAL_SUM: &str = "Adds in decimal with 17 places, so the last digits can differ";
const WHOLE_STRING: &str = "Writes the whole string, which must fit `max_value`";
const BYTE_ORDER: &str = "Fields are in byte order, not in order of insertion";
const SCAN_PAGES: &str = "`COUNT` is 100 to 10,000. A collection without pages is returned at once";
const BLOCKS: &str = "See [blocking](../guides/redis-queues.md#blocking-commands)";
const EXACT_TRIM: &str = "`~` trims exactly, up to `LIMIT`";
const SAMPLE_LIMIT: &str = "A negative count is at least -100,000";

/// The supported commands, under the headings of the reference.
pub(super) static GROUPS: &[(&str, &[Command])] = &[
    ("Strings", STRINGS),
    ("Bitmaps", BITMAPS),
    ("Keys", KEYS),
    ("Expiry", EXPIRY),
    ("Hashes", HASHES),
    ("Lists", LISTS),
    ("Sets", SETS),
    ("Sorted sets", SORTED_SETS),
    ("Streams", STREAMS),
    ("Publish and subscribe", PUBSUB),
    ("Transactions and scripts", TRANSACTIONS),
    ("Connection", CONNECTION),
];

const STRINGS: &[Command] = &[
    write("append", 3, string::append).linear(),
    write("decr", 2, string::decr).merges(Increment(Counter, mergeable::decr)),
    write("decrby", 3, string::decrby).merges(Increment(Counter, mergeable::decrby)),
    read("get", 2, string::get).merges(Read(Counter)).plain(),
    write("getdel", 2, string::getdel),
    write("getex", -2, string::getex),
    read("getrange", 4, string::getrange).merges(Read(Counter)).plain(),
    write("getset", 3, string::getset),
    write("incr", 2, string::incr).merges(Increment(Counter, mergeable::incr)),
    write("incrby", 3, string::incrby).merges(Increment(Counter, mergeable::incrby)),
    write("incrbyfloat", 3, string::incrbyfloat).differs(DECIMAL_SUM),
    read("mget", -2, string::mget).merges(Read(Counter)).key_every(1).plain().differs(PER_KEY),
    write("mset", -3, string::mset).key_every(2).plain().differs(PER_KEY),
    write("msetnx", -3, string::msetnx).across(Every(2)),
    write("psetex", 4, string::psetex).plain(),
    write("set", -3, string::set).plain().differs("Not plain with `NX`, `XX`, `GET` or `KEEPTTL`"),
    write("setex", 4, string::setex).plain(),
    write("setnx", 3, string::setnx),
    write("setrange", 4, string::setrange).linear(),
    read("strlen", 2, string::strlen).merges(Read(Counter)).plain(),
    read("substr", 4, string::getrange).merges(Read(Counter)).plain(),
];

const BITMAPS: &[Command] = &[
    read("bitcount", -2, bitmap::bitcount).linear().plain(),
    write("bitfield", -2, bitfield::bitfield).linear().differs(WHOLE_STRING),
    read("bitfield_ro", -2, bitfield::bitfield_ro).plain(),
    write("bitop", -4, bitmap::bitop).across(AllButFirst),
    read("bitpos", -3, bitmap::bitpos).linear().plain(),
    read("getbit", 3, bitmap::getbit).plain(),
    write("setbit", 4, bitmap::setbit).linear().differs(WHOLE_STRING),
];

const KEYS: &[Command] = &[
    write("copy", -3, moves::copy).across(FirstTwo).differs("No `DB` option. Copies at most `max_value`"),
    keyspace("dbsize", 1, Access::Read).differs("Counts by listing the keys"),
    write("del", -2, keys::del).merges(Delete).key_every(1).plain().differs(PER_KEY),
    read("exists", -2, keys::exists).merges(Always).key_every(1).plain().differs(PER_KEY),
    keyspace("flushall", -1, Access::Manage),
    keyspace("flushdb", -1, Access::Manage),
    keyspace("keys", 2, Access::Read).differs("Not a snapshot"),
    read("memory", -2, keys::memory)
        .across(Second)
        .merges(Always)
        .plain()
        .differs("`USAGE` only: the bytes of one uncompressed copy"),
    keyspace("randomkey", 1, Access::Read).differs("Not uniform above 1,000 keys"),
    write("rename", 3, moves::rename).across(FirstTwo),
    write("renamenx", 3, moves::renamenx).across(FirstTwo),
    keyspace("scan", -2, Access::Read),
    read("touch", -2, keys::exists).merges(Always).key_every(1).plain().differs("The same as `EXISTS`"),
    read("type", 2, keys::type_of).merges(Always).plain(),
    write("unlink", -2, keys::del).merges(Delete).key_every(1).plain().differs("The same as `DEL`"),
];

const EXPIRY: &[Command] = &[
    write("expire", -3, expiry::expire).merges(Expiry),
    write("expireat", -3, expiry::expireat).merges(Expiry),
    read("expiretime", 2, expiry::expiretime).merges(Always).plain(),
    write("persist", 2, expiry::persist).merges(Expiry),
    write("pexpire", -3, expiry::pexpire).merges(Expiry),
    write("pexpireat", -3, expiry::pexpireat).merges(Expiry),
    read("pexpiretime", 2, expiry::pexpiretime).merges(Always).plain(),
    read("pttl", 2, expiry::pttl).merges(Always).plain(),
    read("ttl", 2, expiry::ttl).merges(Always).plain(),
];

const HASHES: &[Command] = &[
    write("hdel", -3, hash::hdel).merges(Edit(Map, mergeable::remove)),
    read("hexists", 3, hash::hexists).merges(Read(Map)),
    read("hget", 3, hash::hget).merges(Read(Map)),
    read("hgetall", 2, hash::hgetall).linear().merges(Read(Map)).differs(BYTE_ORDER),
    write("hincrby", 4, hash::hincrby).merges(Increment(Map, mergeable::hincrby)),
    write("hincrbyfloat", 4, hash::hincrbyfloat).differs(DECIMAL_SUM),
    read("hkeys", 2, hash::hkeys).linear().merges(Read(Map)).differs(BYTE_ORDER),
    read("hlen", 2, hash::hlen).merges(Read(Map)),
    read("hmget", -3, hash::hmget).merges(Read(Map)),
    write("hmset", -4, hash::hmset).merges(Edit(Map, mergeable::hmset)),
    read("hrandfield", -2, hash::hrandfield).merges(Read(Map)).linear().differs(SAMPLE_LIMIT),
    read("hscan", -3, hash::hscan).merges(Read(Map)).linear().differs(SCAN_PAGES),
    write("hset", -4, hash::hset).merges(Edit(Map, mergeable::hset)),
    write("hsetnx", 4, hash::hsetnx),
    read("hstrlen", 3, hash::hstrlen).merges(Read(Map)),
    read("hvals", 2, hash::hvals).linear().merges(Read(Map)).differs(BYTE_ORDER),
];

const LISTS: &[Command] = &[
    write("blmove", 6, blocking::blmove).across(FirstTwo).differs(BLOCKS),
    write("blmpop", -5, blocking::blmpop).across(CountedAfterTimeout).differs(BLOCKS),
    write("blpop", -3, blocking::blpop).across(AllButLast).differs(BLOCKS),
    write("brpop", -3, blocking::brpop).across(AllButLast).differs(BLOCKS),
    write("brpoplpush", 4, blocking::brpoplpush).across(FirstTwo).differs(BLOCKS),
    read("lindex", 3, list::lindex),
    write("linsert", 5, list::linsert).linear(),
    read("llen", 2, list::llen),
    write("lmove", 5, moves::lmove).across(FirstTwo),
    write("lmpop", -4, moves::lmpop).across(Counted(0)),
    write("lpop", -2, list::lpop),
    read("lpos", -3, list::lpos).linear(),
    write("lpush", -3, list::lpush),
    write("lpushx", -3, list::lpushx),
    read("lrange", 4, list::lrange).linear(),
    write("lrem", 4, list::lrem).linear(),
    write("lset", 4, list::lset),
    write("ltrim", 4, list::ltrim),
    write("rpop", -2, list::rpop),
    write("rpoplpush", 3, moves::rpoplpush).across(FirstTwo),
    write("rpush", -3, list::rpush),
    write("rpushx", -3, list::rpushx),
];

const SETS: &[Command] = &[
    write("sadd", -3, set::sadd).merges(Edit(Set, mergeable::sadd)),
    read("scard", 2, set::scard).merges(Read(Set)),
    read("sdiff", -2, algebra::sdiff).across(Every(1)),
    write("sdiffstore", -3, algebra::sdiffstore).across(Every(1)),
    read("sinter", -2, algebra::sinter).across(Every(1)),
    read("sintercard", -3, algebra::sintercard).across(Counted(0)),
    write("sinterstore", -3, algebra::sinterstore).across(Every(1)),
    read("sismember", 3, set::sismember).merges(Read(Set)),
    read("smembers", 2, set::smembers)
        .linear()
        .merges(Read(Set))
        .differs("Members are in byte order, even if all are integers"),
    read("smismember", -3, set::smismember).merges(Read(Set)),
    write("smove", 4, moves::smove).across(FirstTwo),
    write("spop", -2, set::spop).linear(),
    read("srandmember", -2, set::srandmember).merges(Read(Set)).linear().differs(SAMPLE_LIMIT),
    write("srem", -3, set::srem).merges(Edit(Set, mergeable::remove)),
    read("sscan", -3, set::sscan).merges(Read(Set)).linear().differs(SCAN_PAGES),
    read("sunion", -2, algebra::sunion).across(Every(1)),
    write("sunionstore", -3, algebra::sunionstore).across(Every(1)),
];

const SORTED_SETS: &[Command] = &[
    write("bzmpop", -5, blocking::bzmpop).across(CountedAfterTimeout).differs(BLOCKS),
    write("bzpopmax", -3, blocking::bzpopmax).across(AllButLast).differs(BLOCKS),
    write("bzpopmin", -3, blocking::bzpopmin).across(AllButLast).differs(BLOCKS),
    write("zadd", -4, sorted_set::zadd),
    read("zcard", 2, sorted_set::zcard),
    read("zcount", 4, sorted_set::zcount),
    read("zdiff", -3, algebra::zdiff).across(Counted(0)),
    write("zdiffstore", -4, algebra::zdiffstore).across(Counted(1)),
    write("zincrby", 4, sorted_set::zincrby),
    read("zinter", -3, algebra::zinter).across(Counted(0)),
    read("zintercard", -3, algebra::zintercard).across(Counted(0)),
    write("zinterstore", -4, algebra::zinterstore).across(Counted(1)),
    read("zlexcount", 4, sorted_set::zlexcount).linear(),
    write("zmpop", -4, moves::zmpop).across(Counted(0)),
    read("zmscore", -3, sorted_set::zmscore),
    write("zpopmax", -2, sorted_set::zpopmax),
    write("zpopmin", -2, sorted_set::zpopmin),
    read("zrandmember", -2, sorted_set::zrandmember).linear().differs(SAMPLE_LIMIT),
    read("zrange", -4, sorted_set::zrange).linear(),
    read("zrangebylex", -4, sorted_set::zrangebylex).linear(),
    read("zrangebyscore", -4, sorted_set::zrangebyscore).linear(),
    write("zrangestore", -5, sorted_set::zrangestore).across(FirstTwo),
    read("zrank", 3, sorted_set::zrank),
    write("zrem", -3, sorted_set::zrem),
    write("zremrangebylex", 4, sorted_set::zremrangebylex).linear(),
    write("zremrangebyrank", 4, sorted_set::zremrangebyrank).linear(),
    write("zremrangebyscore", 4, sorted_set::zremrangebyscore).linear(),
    read("zrevrange", -4, sorted_set::zrevrange).linear(),
    read("zrevrangebylex", -4, sorted_set::zrevrangebylex).linear(),
    read("zrevrangebyscore", -4, sorted_set::zrevrangebyscore).linear(),
    read("zrevrank", 3, sorted_set::zrevrank),
    read("zscan", -3, sorted_set::zscan).linear().differs(SCAN_PAGES),
    read("zscore", 3, sorted_set::zscore),
    read("zunion", -3, algebra::zunion).across(Counted(0)),
    write("zunionstore", -4, algebra::zunionstore).across(Counted(1)),
];

const STREAMS: &[Command] = &[
    write("xack", -4, stream::xack),
    write("xadd", -5, stream::xadd).differs(EXACT_TRIM),
    write("xautoclaim", -6, stream::xautoclaim).across(First).linear(),
    write("xclaim", -6, stream::xclaim).across(First),
    write("xdel", -3, stream::xdel),
    write("xgroup", -2, stream::xgroup).across(Second).linear(),
    read("xinfo", -2, stream::xinfo).across(Second).linear().differs("The sizes of the radix tree are 0"),
    read("xlen", 2, stream::xlen),
    read("xpending", -3, stream::xpending)
        .across(First)
        .linear()
        .differs("For one consumer, scans the group's entries"),
    read("xrange", -4, stream::xrange).linear(),
    read("xread", -4, stream::xread).across(Streams).linear().differs(BLOCKS),
    write("xreadgroup", -7, stream::xreadgroup).across(Streams).linear().differs(BLOCKS),
    read("xrevrange", -4, stream::xrevrange).linear(),
    write("xsetid", -3, stream::xsetid),
    write("xtrim", -4, stream::xtrim).differs(EXACT_TRIM),
];

const PUBSUB: &[Command] = &[
    connection("psubscribe", -2),
    connection("publish", 3)
        .differs("Counts the subscribers of all nodes; in a script, or before one in `MULTI`, none"),
    connection("pubsub", -2).differs("Covers all nodes that respond"),
    connection("punsubscribe", -1),
    connection("spublish", 3).differs("Reaches all nodes, like `PUBLISH`"),
    connection("ssubscribe", -2),
    connection("subscribe", -2).differs("See [pub/sub](../guides/redis-queues.md#publish-and-subscribe)"),
    connection("sunsubscribe", -1),
    connection("unsubscribe", -1),
];

const TRANSACTIONS: &[Command] = &[
    connection("discard", 1),
    script("eval", Access::Write),
    script("eval_ro", Access::Read),
    script("evalsha", Access::Write),
    script("evalsha_ro", Access::Read),
    connection("exec", 1).differs(PER_KEY),
    connection("function", -2).differs("`FLUSH` and `LIST`. There are no functions"),
    connection("multi", 1),
    connection("script", -2).differs("`LOAD`, `EXISTS` and `FLUSH`. Each node has its own script cache"),
    connection("unwatch", 1),
    Command::new("watch", -2, Access::Read, Scope::Connection).differs(WATCHED_KEY),
];

const CONNECTION: &[Command] = &[
    connection("auth", -2).differs("The password is a token"),
    connection("client", -2)
        .differs("`LIST` covers the nodes that respond, and the rest only this one. See [tracking](../guides/redis.md#client-side-caching)"),
    connection("command", -1),
    connection("config", -2).differs("`GET` only"),
    connection("consistency", -1).differs("Not in Redis. Sets the levels for buckets without atomic operations"),
    connection("echo", 2),
    connection("explain", 1).differs("Not in Redis. Returns the [steps](../guides/find-the-cause.md#explain-one-request) of the last command or pipeline, as JSON"),
    connection("hello", -1),
    connection("info", -1).differs("See [monitoring](../guides/redis.md#monitoring)"),
    connection("ping", -1),
    connection("quit", -1),
    connection("reset", 1),
    connection("role", 1).differs("Every node is a master without replicas"),
    connection("select", 2).differs("A database is a bucket"),
    connection("time", 1),
    connection("wait", 3).differs("Returns at once how many copies beyond the first every acknowledged write has"),
];

/// The commands of Redis that Quorate refuses, by reason.
pub(super) static UNSUPPORTED: &[(&str, &str)] = &[
    ("commands are atomic within one database only", "move swapdb"),
    ("Quorate has no HyperLogLog", "pfadd pfcount pfdebug pfmerge pfselftest"),
    (
        "Quorate has no geospatial indexes",
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch \
         geosearchstore",
    ),
    ("Quorate has no functions or modules; use EVAL", "fcall fcall_ro module"),
    ("compare or sort in the client", "lcs sort sort_ro"),
    ("Quorate does not use Redis's storage formats", "dump migrate object restore restore-asking"),
    (
        "any node accepts any key, and the bucket decides replication; connect as to a standalone server",
        "asking cluster failover psync readonly readwrite replconf replicaof sentinel slaveof sync waitaof",
    ),
    (
        "use the quorate command to administer the cluster",
        "acl bgrewriteaof bgsave debug lastsave latency lolwut monitor save shutdown slowlog",
    ),
];

static UNSUPPORTED_COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let rows = UNSUPPORTED.iter().flat_map(|(reason, names)| names.split(' ').map(move |name| (name, *reason)));
    rows.map(|(name, reason)| Command::new(name, -1, Access::None, Scope::Unsupported(reason))).collect()
});
