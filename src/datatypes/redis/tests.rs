//! Tests of what Redis has no counterpart for. `tests/cluster` compares the replies with those of Redis.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::{Context, Program, Protocol, Reply, Scope, ValueType, all_commands, lookup, needed_room, split_replies};
use crate::datatypes::atomic::{Action, Change, Entry, Operation, Rejection, Version};
use crate::datatypes::btree::Pages;
use crate::protocol::types::Wall;

const NOW: Wall = Wall(1_000_000);

/// A key with the limits of its bucket.
struct Key {
    entry: Option<Entry>,
    version: Version,
    max_value: u64,
    default_ttl: Option<Duration>,
}

fn words(command: &str) -> Vec<Bytes> {
    command.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// Parses commands that are separated by `; `.
fn program(commands: &str) -> Program {
    Program {
        commands: commands.split("; ").map(words).collect(),
        protocol: Protocol::Resp2,
        watched: None,
        seed: 1,
        room: None,
        fullness: super::Fullness::HasRoom,
    }
}

impl Key {
    fn new() -> Self {
        Self { entry: None, version: Version::default(), max_value: 1 << 20, default_ttl: None }
    }

    fn holding(value_type: ValueType, value: &str) -> Self {
        let value = value.to_owned().into();
        let content_type = value_type.content_type().map(str::to_owned);
        Self { entry: Some(Entry { value, content_type, ..Entry::default() }), ..Self::new() }
    }

    /// Applies a program, and returns its output with spaces for line breaks.
    fn apply(&mut self, program: Program) -> Result<String, Rejection> {
        let max_value = self.max_value;
        let default_ttl = self.default_ttl;
        let operation = Operation { max_value, default_ttl, ..Operation::new(Action::Redis(program)) };
        let (change, output) = operation.apply(self.entry.as_ref(), self.version, NOW, &Pages::default())?;
        match change {
            Change::Keep | Change::Invalidate => {}
            Change::Put(entry) => (self.entry, self.version) = (Some(entry), self.version.next(0)),
            Change::Delete => (self.entry, self.version) = (None, self.version.next(0)),
        }
        Ok(String::from_utf8_lossy(&output).replace("\r\n", " ").trim_end().to_owned())
    }

    fn run(&mut self, commands: &str) -> String {
        self.apply(program(commands)).unwrap()
    }

    fn value(&self) -> &str {
        std::str::from_utf8(&self.entry.as_ref().unwrap().value).unwrap()
    }
}

#[test]
fn collections_keep_their_stored_form() {
    let cases = [
        ("HSET k b 2 a BINARY", "hash", r#"{"a":{"base64":"/w=="},"b":"2"}"#, "HLEN k"),
        ("HSET k BINARY 1 base64 2", "hash", r#"[["base64","2"],[{"base64":"/w=="},"1"]]"#, "HLEN k"),
        ("RPUSH k é\"\n BINARY", "list", r#"["é\"\n",{"base64":"/w=="}]"#, "LLEN k"),
        ("SADD k b a", "set", r#"["a","b"]"#, "SCARD k"),
        ("ZADD k inf a -inf BINARY", "zset", r#"[[{"base64":"/w=="},"-inf"],["a","inf"]]"#, "ZCARD k"),
        ("ZADD k 2 a 0.1 b", "zset", r#"[["b",0.1],["a",2]]"#, "ZCARD k"),
    ];
    for (command, name, json, count) in cases {
        let mut key = Key::new();
        let mut program = program(command);
        program.commands[0].iter_mut().filter(|arg| *arg == "BINARY").for_each(|arg| *arg = vec![0xff].into());
        key.apply(program).unwrap();
        assert_eq!(key.value(), json);
        let entry = key.entry.clone().unwrap();
        assert_eq!((entry.content_type, entry.written_at), (Some(format!("application/vnd.quorate.{name}+json")), NOW));
        assert_eq!(key.run(count), ":2");
    }
}

#[test]
fn stored_scores_keep_every_bit() {
    let mut random = super::random::Random::new(7);
    for score in (0..500).map(|_| f64::from_bits(random.next())).filter(|score| !score.is_nan()) {
        let mut key = Key::new();
        key.run(&format!("ZADD k {score:e} m"));
        assert_eq!(key.run("ZSCORE k m").split(' ').nth(1).unwrap().parse(), Ok(score));
    }
}

#[test]
fn malformed_collection_gives_an_error_and_can_be_deleted() {
    let deep = "[".repeat(100_000);
    let values = ["", "1", "[", "[\"a\",]", "{\"a\"}", &deep];
    let types = [ValueType::Hash, ValueType::List, ValueType::Set, ValueType::SortedSet];
    for (value_type, command) in types.into_iter().zip(["HSET k a b", "LPOP k", "SPOP k", "ZCARD k"]) {
        for value in values {
            let mut key = Key::holding(value_type, value);
            assert!(key.run(command).contains("is not a valid one"), "{command} on {value}");
            assert_eq!((key.value(), key.version), (value, Version::default()));
            assert_eq!(key.run("TYPE k; DEL k"), format!("+{} :1", value_type.name()));
        }
    }
    assert!(Key::holding(ValueType::SortedSet, r#"[["a","nan"]]"#).run("ZCARD k").contains("is not a valid one"));
}

#[test]
fn collection_stays_usable_after_an_edit_as_json() {
    let mut hash =
        Key::holding(ValueType::Hash, r#"{"age": 37, "big": 1e400, "tags": ["a"], "x": {"base64": "YQ=="}}"#);
    assert_eq!(hash.run("HVALS k; HINCRBY k age 1"), r#"*4 $2 37 $5 1e400 $5 ["a"] $1 a :38"#);
    assert_eq!(Key::holding(ValueType::List, "[true, null]").run("LRANGE k 0 -1"), "*2 $4 true $4 null");
    assert_eq!(Key::holding(ValueType::Set, r#"[1, "1"]"#).run("SCARD k"), ":1");
    assert_eq!(Key::holding(ValueType::SortedSet, r#"[[7, "2"]]"#).run("ZSCORE k 7"), "$1 2");
    assert_eq!(Key::holding(ValueType::Hash, "{}").run("HGETALL k; HSET k a b; HLEN k"), "*0 :1 :1");
    assert_eq!(Key::holding(ValueType::List, "[]").run("RPUSH k a"), ":1");
}

#[test]
fn program_without_room_for_its_replies_changes_nothing_and_reports_their_size() {
    let mut key = Key::holding(ValueType::String, "0123456789");
    let within = |room| Program { room: Some(room), ..program("GETDEL k") };
    let (change, output) =
        within(16).run(key.entry.as_ref(), key.version, Context::unlimited(NOW, &Pages::default())).unwrap();
    assert!(matches!((change, needed_room(&output)), (Change::Keep, Some(17))));
    assert_eq!(key.apply(within(17)).as_deref(), Ok("$10 0123456789"));
    assert_eq!(key.entry, None);
}

#[test]
fn growth_beyond_max_value_is_refused_and_shrinking_is_not() {
    let mut key = Key { max_value: 13, ..Key::new() };
    assert_eq!(key.run("RPUSH k a b c"), ":3");
    assert_eq!(key.apply(program("LSET k 0 x; RPUSH k d")), Err(Rejection::ValueTooLarge));
    assert_eq!(key.run("RPUSH k d; LTRIM k 1 -1"), ":4 +OK", "only the final size counts");
    key.max_value = 1;
    assert_eq!(key.run("LPOP k; EXPIRE k 5"), "$1 b :1");
    assert_eq!(key.value(), r#"["c","d"]"#);

    // Encoding these scores again makes the value longer, although it loses a member.
    let mut key = Key { max_value: 1, ..Key::holding(ValueType::SortedSet, r#"[["a",1],["b",1e14],["c",2e14]]"#) };
    assert_eq!(key.run("ZREM k a"), ":1");
    assert_eq!(key.value(), r#"[["b",100000000000000],["c",200000000000000]]"#);
}

#[test]
fn small_request_cannot_cause_a_huge_allocation() {
    let mut key = Key::new();
    assert!(key.run("SETRANGE k 9223372036854775807 x").starts_with("-ERR string exceeds maximum allowed size"));
    key.run(&format!("SADD k {}", "x".repeat(1000)));
    assert!(key.run("SRANDMEMBER k -9223372036854775807").starts_with("-ERR value is out of range"));
    let replies = key.run("SADD k y; SRANDMEMBER k -100000");
    assert_eq!(replies.matches("-ERR the reply would exceed 8 MiB").count(), 2);
    assert_eq!(key.run("SCARD k"), ":1");
}

#[test]
fn transaction_has_a_limit_on_work() {
    let mut key = Key::holding(ValueType::Set, &format!("[\"{}\"]", "a".repeat(100_000)));
    let replies = key.run(&format!("SADD k b; SSCAN k 0 MATCH *{}b", "a".repeat(50_000)));
    assert_eq!(replies.matches("limit of 10000000 steps").count(), 2);
    assert_eq!(key.version, Version::default());
}

#[test]
fn watch_detects_changes_including_a_value_that_came_and_went() {
    let mut key = Key::new();
    let watching = |version| Program { watched: Some(version), ..program("SET k mine") };
    let absent = key.version;
    key.run("SET k theirs");
    key.run("DEL k");
    assert_eq!(key.apply(watching(absent)), Err(Rejection::ConditionFailed));
    assert_eq!(key.apply(watching(key.version)).as_deref(), Ok("+OK"));
    let watched = key.version;
    key.run("GET k; SETNX k other; PERSIST k; LPUSH k wrong");
    assert_eq!(key.apply(watching(watched)).as_deref(), Ok("+OK"), "those commands changed nothing");
    assert_eq!(key.apply(watching(watched)), Err(Rejection::ConditionFailed), "storing the same string is a change");
}

#[test]
fn default_ttl_applies_to_new_and_replaced_values() {
    let mut key = Key { default_ttl: Some(Duration::from_secs(60)), ..Key::new() };
    assert_eq!(key.run("INCR k; TTL k; PERSIST k; INCR k; SET k 1 KEEPTTL; TTL k"), ":1 :60 :1 :2 +OK :-1");
    assert_eq!(key.run("SET k 1; TTL k; SET k 1 EX 5; TTL k"), "+OK :60 +OK :5");
    assert_eq!(key.run("DEL k; SADD k a; EXPIRE k 5; SADD k b; TTL k"), ":1 :1 :1 :1 :5");
    assert_eq!(key.run("SREM k a b; SADD k c; TTL k"), ":2 :1 :60");
}

#[test]
fn expiry_is_refused_beyond_the_latest_that_import_accepts() {
    let mut key = Key::new();
    let latest = NOW + crate::kv::LONGEST_TTL;
    key.run(&format!("SET k v PXAT {}", latest.0));
    assert!(key.run(&format!("PEXPIREAT k {}", latest.0 + 1)).starts_with("-ERR invalid expire time"));
    assert_eq!(key.entry.unwrap().expires_at, Some(latest));
}

#[test]
fn float_increments_are_decimal() {
    assert_eq!(Key::new().run("INCRBYFLOAT k 0.1; INCRBYFLOAT k .2; INCRBYFLOAT k -3e-1"), "$3 0.1 $3 0.3 $1 0");
}

#[test]
fn seed_decides_random_choices() {
    let pop = |seed| Key::holding(ValueType::Set, r#"["a","b","c"]"#).apply(Program { seed, ..program("SPOP k") });
    assert_eq!((0..40).map(|seed| pop(seed).unwrap()).collect::<BTreeSet<_>>().len(), 3);
    assert!((0..40).all(|seed| pop(seed) == pop(seed)));
}

/// Covers programs from peers, which the listener has not checked.
#[test]
fn every_command_accepts_any_number_of_arguments_and_reads_change_nothing() {
    assert_eq!(all_commands().map(|command| command.name).collect::<BTreeSet<_>>().len(), all_commands().count());
    assert!(Key::new().apply(Program::single(Vec::new(), Protocol::Resp2, 0)).unwrap().starts_with("-ERR unknown"));
    for command in all_commands() {
        let is_on_keys = matches!(command.scope, Scope::Key | Scope::Keys { .. } | Scope::Across(_));
        assert_eq!(command.has_handler(), is_on_keys, "{}", command.name);
        for setup in ["DEL k", "SET k 1", "HSET k 1 1", "RPUSH k 1", "SADD k 1", "ZADD k 1 1"] {
            for count in 0..6 {
                let mut key = Key::new();
                let request = program(&format!("{}{}", command.name, " 1".repeat(count)));
                key.run(setup);
                let before = key.version;
                let is_read_only = request.is_read_only();
                key.apply(request).unwrap();
                assert!(!is_read_only || key.version == before, "{}", command.name);
            }
        }
    }
}

#[test]
fn set_is_plain_unless_it_depends_on_the_value() {
    let is_plain = |command| lookup(&words(command)).unwrap().is_plain(&words(command));
    assert!(["GET k", "SET nx xx", "SET k v EX 5", "DEL k"].into_iter().all(is_plain));
    assert!(!["SET k v nx", "SET k v EX 5 GET", "SET k v KEEPTTL", "INCR k", "HGET k f"].into_iter().any(is_plain));
}

#[test]
fn output_splits_into_its_replies() {
    let pairs = vec![(Reply::bulk("\r\n*3\r\n"), Reply::Set(vec![Reply::Double(1.5), Reply::NullArray]))];
    let replies =
        [Reply::Map(pairs.clone()), Reply::error("ERR a\r\n+b"), Reply::Pairs(pairs), Reply::Integer(i64::MIN)];
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let encoded = replies.each_ref().map(|reply| {
            let mut out = Vec::new();
            reply.encode(protocol, &mut out);
            out
        });
        assert_eq!(split_replies(encoded.concat().into()).collect::<Vec<_>>(), encoded);
    }
}

#[cfg(feature = "redis")]
mod scripts {
    use super::*;

    fn script(source: &str) -> Program {
        let args = ["EVAL", source, "1", "k"].map(|arg| Bytes::copy_from_slice(arg.as_bytes()));
        Program::single(args.into(), Protocol::Resp2, 1)
    }

    fn eval(source: &str) -> String {
        Key::new().apply(script(source)).unwrap()
    }

    #[test]
    fn script_cannot_catch_or_evade_a_limit_and_then_changes_nothing() {
        let cases = [
            ("while true do end", "steps"),
            ("while true do pcall(function() while true do end end) end", "steps"),
            ("local function spin() while true do end end xpcall(spin, spin)", "steps"),
            ("pcall(string.rep, 'x', 1e9)", "steps"),
            ("pcall(string.find, ('a'):rep(40), ('a*'):rep(20) .. 'b')", "steps"),
            ("pcall(table.insert, {}, -2e9, 1)", "steps"),
            // Few instructions, each of which compares long strings.
            ("local a = ('x'):rep(1e6) local b = a .. 'y' for i = 1, 1e6 do local less = a < b end", "CPU time"),
            (
                "local s = ('x'):rep(1e6) s = s..s..s..s pcall(function() return s..s..s..s..s..s..s..s..s..s..s..s..s..s..s..s end)",
                "memory",
            ),
            ("local s, t = ('x'):rep(1e5), {} for i = 1, 100 do t[i] = s end return t", "reply would exceed"),
        ];
        for (source, limit) in cases {
            let mut key = Key::new();
            let reply = key.apply(script(&format!("redis.call('SET', 'k', 1) {source}"))).unwrap();
            assert!(reply.contains(limit) && reply.contains("nothing was changed"), "{source}: {reply}");
            assert_eq!(key.entry, None, "{source}");
        }
    }

    #[test]
    fn script_cannot_affect_a_later_one_of_its_program() {
        let check = "return {string.rep('a', 2), ('a'):rep(2), cjson.encode(1), type(rawget(_G, 'x')), type(math.x), \
                     tostring(pcall(function() y = 1 end)), redis.call('GET', 'k') or 'none'}";
        let alone = eval(check);
        for change in [
            "string.rep = nil",
            "getmetatable('').__index = {}",
            "cjson.encode = tostring",
            "rawset(_G, 'x', 1)",
            "rawset(_G, 'cjson', {})",
            "setmetatable(math, {__index = function() return 1 end})",
            "setmetatable(_G, {__metatable = getmetatable(_G)})",
            "getmetatable(_G).__newindex = nil",
            "redis.call = nil",
            "local meta = {__eq = function() return true end} setmetatable(string, meta) string = setmetatable({}, meta)",
            "KEYS[1] = 'other'",
        ] {
            let commands = [change, check].into_iter().flat_map(|source| script(source).commands).collect();
            let replies = Key::new().apply(Program { commands, ..script(check) }).unwrap();
            assert_eq!(replies, format!("$-1 {alone}"), "{change}");
        }
    }

    /// Lua's hash of these strings skips their digits, so interning each compares it with all the others.
    #[test]
    fn script_whose_time_is_not_counted_in_steps_is_stopped() {
        let key = |n: u32| {
            format!("{n:06}").chars().flat_map(|digit| [digit, '-']).chain("-".repeat(28).chars()).collect::<String>()
        };
        let mut program = script("redis.call('SET', 'k', 1)");
        program.commands[0].extend((0..130_000).map(|n| Bytes::from(key(n))));
        let mut key = Key::new();
        assert!(key.apply(program).unwrap().contains("limit of 1 s of CPU time"));
        assert_eq!(key.entry, None);
    }

    #[test]
    fn script_has_only_these_globals() {
        let names = "local names = {} for name in pairs(_G) do table.insert(names, name) end \
                     table.sort(names) return {ok = table.concat(names, ' ')}";
        let expected = "+ARGV KEYS _G _VERSION assert error getmetatable ipairs math next pairs pcall rawequal rawget \
                        rawset redis select setmetatable string table tonumber tostring type unpack xpcall";
        assert_eq!(eval(names), expected);
        assert_eq!(eval("return string.dump == nil and ('').dump == nil"), ":1");
    }

    #[test]
    fn bad_script_gets_an_error() {
        let cases = [
            ("\x1bLuaQ\0\x01\x04\x08\x04\x08\0", "binary chunk"),
            (&" ".repeat(300_000), "longer than 256 KiB"),
            (&format!("return {}1", "a or ".repeat(50_000)), "at most 5000 branches"),
            ("return redis.call('EVAL', 'return 1', 0)", "not allowed from script"),
            ("return unpack({}, 0, 2147483647)", "too many results"),
            ("local t = {} t[1] = t return t", "nested more than"),
            ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
            ("return (('a'):rep(300):find(('a?'):rep(300)))", "too complex"),
        ];
        for (source, cause) in cases {
            let reply = eval(source);
            assert!(reply.starts_with("-ERR") && reply.contains(cause), "{cause}: {reply}");
        }
    }

    #[test]
    fn script_depends_only_on_its_seed_and_the_time() {
        let source = "return {math.random(1e9), tostring({}), tostring(type), redis.call('TIME')}";
        assert_eq!(eval(source), eval(source));
        assert!(eval(source).ends_with("$21 table: 0x000000000001 $24 function: 0x000000000002 *2 $4 1000 $1 0"));
        assert_ne!(Key::new().apply(Program { seed: 2, ..script(source) }).unwrap(), eval(source));
    }

    /// Dramatiq does this when it starts.
    #[test]
    fn script_can_probe_the_limit_of_unpack() {
        let probe = "local size = 999 \
                     local function fits(n) local items = {} for i = 1, n do items[i] = 0 end unpack(items) end \
                     while pcall(fits, 2 * size) do size = 2 * size end return size";
        assert_eq!(eval(probe), ":7992");
    }

    #[test]
    fn script_can_loop_over_thousands_of_elements_or_handle_a_large_value() {
        let sum = "for i = 1, 3000 do redis.call('RPUSH', 'k', i) end local sum = 0 \
                   for _, n in ipairs(redis.call('LRANGE', 'k', 0, -1)) do sum = sum + n end return sum";
        assert_eq!(eval(sum), ":4501500");
        let mut key = Key::holding(ValueType::String, &"x".repeat((1 << 20) - 1));
        let append = "return redis.call('SET', 'k', redis.call('GET', 'k') .. 'y')";
        assert_eq!(key.apply(script(append)).as_deref(), Ok("+OK"));
    }
}

#[test]
fn programs_that_run_together_reply_as_if_alone() {
    let commands = ["RPUSH k a b", "HSET k a b", "LPOP k 2", "SADD k c", "SCARD k"];
    let pages = Pages::default();
    let programs = commands.map(program);
    let context = Context::unlimited(NOW, &pages);
    let (change, outputs) = Program::run_together(&Vec::from_iter(&programs), None, context).unwrap();
    let mut alone = Key::new();
    for (command, output) in commands.iter().zip(outputs) {
        assert_eq!(String::from_utf8_lossy(&output).replace("\r\n", " ").trim_end(), alone.run(command));
    }
    assert_eq!(change, Change::to(alone.entry));
    let greedy = Program { room: Some(1), ..program("RPUSH k c") };
    assert_eq!(Program::run_together(&[&programs[0], &greedy], None, context), None);
}

#[test]
fn oversized_reply_is_refused_before_its_pages_are_read() {
    use crate::datatypes::btree::{PAGE_BYTES, TreeId, tests::Disk};

    let mut disk = Disk::default();
    let mut entry = None::<Entry>;
    let run = |disk: &Disk, entry: Option<&Entry>, command: &str| {
        disk.read(|pages| program(command).run(entry, Version::default(), Context::unlimited(NOW, pages)).unwrap())
    };
    for _ in 0..17 {
        let ((Change::Put(pushed), _), _) = run(&disk, entry.as_ref(), &format!("RPUSH k {}", "x".repeat(1 << 20)))
        else {
            panic!("the push changed nothing")
        };
        let flush = disk.next_flush(PAGE_BYTES);
        let (flushed, _) = disk.read(|pages| super::paged::flush(&pushed, pages, TreeId(1), flush).unwrap());
        disk.write(flushed.pages);
        entry = Some(flushed.entry);
    }
    let ((_, output), pages_read) = run(&disk, entry.as_ref(), "LRANGE k 0 -1");
    assert!(output.starts_with(b"-ERR the reply would exceed") && pages_read == 0);
    assert_eq!(run(&disk, entry.as_ref(), "LRANGE k 3 4").1, 3);
}

#[test]
fn consumer_finds_its_pending_entries_without_reading_those_of_another() {
    use crate::datatypes::btree::{PAGE_BYTES, TreeId, tests::Disk};

    let mut key = Key::new();
    let read = |consumer, count| format!("; XREADGROUP GROUP g {consumer} COUNT {count} STREAMS k >");
    let reads = [read("quiet", 1), read("busy", 4000), read("quiet", 2)].concat();
    key.run(&format!("XGROUP CREATE k g 0 MKSTREAM{}{reads}", "; XADD k * f v".repeat(4003)));
    let mut disk = Disk::default();
    let mut entry = key.entry.unwrap();
    while super::paged::backlog_of(&entry) > 0 {
        let flush = disk.next_flush(PAGE_BYTES / 8);
        let (flushed, _) = disk.read(|pages| super::paged::flush(&entry, pages, TreeId(1), flush).unwrap());
        disk.write(flushed.pages);
        entry = flushed.entry;
    }
    let run = |command: &str| {
        let run =
            |pages: &Pages| program(command).run(Some(&entry), Version::default(), Context::unlimited(NOW, pages));
        let (result, pages_read) = disk.read(run);
        (String::from_utf8_lossy(&result.unwrap().1).replace("\r\n", " "), pages_read)
    };
    let all_pages = run("XPENDING k g - + 5000").1;
    for (command, start) in [
        ("XREADGROUP GROUP g quiet STREAMS k 0", "*1 *2 $1 k *3 "),
        ("XPENDING k g - + 10 quiet", "*3 "),
        ("XGROUP DELCONSUMER k g quiet", ":3 "),
    ] {
        let (reply, pages_read) = run(command);
        assert!(
            reply.starts_with(start) && pages_read < all_pages / 5,
            "{command}: {pages_read} of {all_pages}: {reply}"
        );
    }
}

#[test]
fn consumer_gets_a_large_backlog_in_parts() {
    let mut key = Key::new();
    key.run(&format!("XGROUP CREATE k g 0 MKSTREAM{}", "; XADD k * f v".repeat(5000)));
    for count in [4096, 904] {
        assert!(key.run("XREADGROUP GROUP g c STREAMS k >").starts_with(&format!("*1 *2 $1 k *{count} ")));
    }
}

#[test]
fn stream_commands_stop_at_their_limits_before_they_multiply_their_input() {
    let mut key = Key::new();
    key.run(&format!(
        "XGROUP CREATE k g 0 MKSTREAM; XADD k 1{}{}",
        " f v".repeat(10_000),
        "; XADD k * f v".repeat(200)
    ));
    let claim = key.run(&format!("XCLAIM k g c 0{} FORCE", " 1".repeat(100_000)));
    assert!(claim.starts_with("-ERR the reply would exceed"), "{claim:.100}");
    let read = key.run(&format!("XREADGROUP GROUP g {} STREAMS k >", "c".repeat(500_000)));
    assert!(read.contains("steps"), "{read:.100}");
    assert!(key.run("XPENDING k g").starts_with("*4 :0 "));
}
