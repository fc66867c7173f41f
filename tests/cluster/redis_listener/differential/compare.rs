//! Sends the same requests to Quorate and to Redis, and compares the replies byte for byte.
//!
//! The exceptions are replies that depend on a clock, on chance, on an unspecified order or on the precision of C's
//! `long double`. Each has its own comparison, after which both servers have the same state again.

use std::collections::{BTreeSet, VecDeque};

use super::generate::{Generator, MULTI_KEY, OTHER_KEYS, is_one_of, later_seconds, sets_relative_expiry};
use super::wire::{Connection, Frame, Text};

const RANDOM: &str = "SPOP SRANDMEMBER HRANDFIELD ZRANDMEMBER";
const SCANS: &str = "HSCAN SSCAN ZSCAN";
const UNORDERED: &str = "HKEYS HVALS HGETALL SMEMBERS SDIFF SINTER SUNION";
const INEXACT: &str = "TTL PTTL INCRBYFLOAT HINCRBYFLOAT";
const EXPIRING: &str = "SET SETEX PSETEX GETEX EXPIRE PEXPIRE EXPIREAT PEXPIREAT";
/// Largest accepted difference between the times at which the two servers run a command.
const CLOCK_TOLERANCE_MS: i64 = 120_000;

/// Applies each function with patterns to `ARGV`. Only the fact of an error is compared.
const PATTERN_SCRIPT: &str = "
    local s, p, r, n = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
    local function try(...) local all = {pcall(...)} return all[1] and all end
    local function each() local all = {} for a, b in s:gmatch(p) do all[#all + 1] = {a, b} end return all end
    if not pcall(string.match, s, p) then return 'malformed' end
    return {try(string.find, s, p, n), try(string.find, s, p, n, true), try(string.match, s, p, n), try(each),
        try(string.gsub, s, p, r), try(string.gsub, s, p, r, n), try(string.gsub, s, p, {a = 1, b = false}),
        try(string.gsub, s, p, function(a, b) return b and a .. b end)}";

/// Commands that create the key `w`, each with transactions that leave it the same. Only some abort a `WATCH`.
const WRITES_WITHOUT_EFFECT: &[(&str, &[&str])] = &[
    ("HSET w f 1", &["HSET w f 1", "HMSET w f 1", "HSETNX w f 1", "HINCRBY w f 0", "HINCRBYFLOAT w f 0", "HDEL w g"]),
    ("RPUSH w a", &["LSET w 0 a", "LSET w 1 a", "LTRIM w 0 -1", "LREM w 0 b", "RPOPLPUSH w w", "RPUSH w b;RPOP w"]),
    ("SADD w a", &["SADD w a", "SREM w b", "SMOVE w w a", "SUNIONSTORE w w", "SADD w b;SREM w b", "DEL w;SADD w a"]),
    ("ZADD w 1 a", &["ZADD w 1 a", "ZINCRBY w 0 a", "ZREM w b", "ZUNIONSTORE w 1 w", "ZADD w 2 a;ZADD w 1 a"]),
    ("XADD w 1 f v", &["XTRIM w MAXLEN 5", "XDEL w 2"]),
    ("SET w 1", &["SET w 1", "SETNX w 1", "INCRBY w 0", "PERSIST w", "EXPIRE w 100;PERSIST w", "HSET w f 1"]),
];

/// Scripts whose replies, including errors, must be equal.
const SCRIPTS: &[&str] = &[
    "return {1, 2.9, -2.9, 'a', true, false, {ok = 'fine'}, {err = 'MY error'}, {{}}, nil, 3}",
    "return {{double = 1.5}, {map = {a = 1}}, {set = {a = true}}, KEYS, ARGV, #KEYS}",
    r"return {{big_number = '123456789012345678901234567890'}, {big_number = '1\r\n2'}, {big_number = 1}}",
    "return {{verbatim_string = {format = 'md', string = 'a'}}, {verbatim_string = {string = 'a'}}}",
    "local a, b = {}, {} return {tostring(a) == tostring(b), tostring(a) == tostring(a), \
     tostring(type) == tostring(next), tostring(a):match('^(table: 0x)%x+$')}",
    "return {redis.status_reply('A B'), redis.error_reply('A B'), redis.error_reply('A'), redis.error_reply('-A B')}",
    "return {redis.sha1hex(''), redis.sha1hex(1), redis.call('PING'), redis.call('ECHO', 0.1), #redis.call('TIME')}",
    "redis.replicate_commands() redis.log(redis.LOG_DEBUG, 'x')",
    "redis.set_repl(redis.REPL_ALL) return {redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL}",
    "return {not pcall(redis.set_repl), not pcall(redis.set_repl, 4), redis.REDIS_VERSION_NUM >= 0x070000, type(redis.REDIS_VERSION)}",
    "local t = cjson.decode('[NaN, Infinity, -Infinity, inf]') return {t[1] ~= t[1], t[2] == 1 / 0, t[3] == -1 / 0, t[4] == 1 / 0}",
    "return redis.call('SET', KEYS[1], 1e15) and {redis.call('GET', KEYS[1]), redis.pcall('LPOP', KEYS[1])}",
    "redis.call('SET', KEYS[1], 'kept')\nredis.call('INCR', KEYS[1])",
    "return {pcall(redis.call, 'INCR', KEYS[1])}",
    "return {redis.pcall(), redis.pcall('NOSUCH'), redis.pcall('GET'), redis.pcall('GET', {}), redis.pcall('MULTI')}",
    "error('plain')",
    "error({err = 'MY error'})",
    "local a = nil\n\nreturn a.b",
    "return missing",
    "created = 1",
    "return (",
    "return {xpcall(function() error('a', 0) end, function(e) return e .. 'b' end)}",
    "return {select(2, pcall(error, 'a')), select('#', pcall(unpack, {1, 2, 3}, 2)), unpack({1, 2, 3}, -1 + 2, 2)}",
    "local t = {3, 1, 2} table.insert(t, 9) table.insert(t, 1, 7) local r = table.remove(t, 2) table.sort(t) \
     local u = {unpack(t)} table.sort(u, function(a, b) return a > b end) \
     return {r, table.remove(t), table.concat(t, ','), u, table.maxn({[7] = 1}), select('#', table.remove({}))}",
    "return {('ab'):rep(3), ('ab'):rep(-1), string.format('%5.2f %q', 1.5, 'a'), tostring(1e100), tostring(nil), \
     tostring(setmetatable({}, {__tostring = function() return 'x' end})), math.random(3, 3), math.floor(-1.5)}",
    "local t = {} for seed = -3, 400 do math.randomseed(seed) t[#t + 1] = {math.random(100), math.random(-5, 1e9), \
     tostring(math.random())} end math.randomseed(2 ^ 40 + 7.9) return {t, math.random(1e6)}",
    r#"return {cjson.encode({1, 2.5, 'a/"\n\1', {}, {a = true}, cjson.null, 1e20, -0.1}), cjson.encode({[1] = 1, [4] = 2}),
       cjson.encode({[0] = 1}), (pcall(cjson.encode, {[99] = 1})), (pcall(cjson.encode, 1 / 0)), (pcall(cjson.encode, type))}"#,
    r#"local t = cjson.decode(' {"a": [1, -2e2, null, "\\u00e9\\ud83d\\ude00\\n"], "b": {}} ')
       local bad = {} for i, text in ipairs {'', '[1,]', '{"a"}', '"a', '1 2', '"\\x"'} do bad[i] = not pcall(cjson.decode, text) end
       return {t.a[1], t.a[2], t.a[3] == cjson.null, t.a[4], #t.b, bad}"#,
    "local packed = cmsgpack.pack({0, -1, -33, 127, 128, 70000, 2 ^ 40, -2 ^ 40, -200, 1.5, 0.1, true, ('x'):rep(40), {}, \
     {k = 'v'}}, 'next') return {packed, cjson.encode({cmsgpack.unpack(packed)}), {cmsgpack.unpack_one(packed)}, \
     {cmsgpack.unpack_limit(packed, 2)}, (pcall(cmsgpack.unpack, packed:sub(1, 9)))}",
    "return {bit.tobit(2 ^ 32 + 5), bit.bnot(0), bit.band(0xff, 0x0f, 7), bit.bor(1, 2), bit.bxor(5, 1), bit.lshift(1, 31), \
     bit.rshift(-1, 28), bit.arshift(-256, 4), bit.rol(1, 33), bit.ror(1, 1), bit.bswap(1), bit.tohex(255), bit.tohex(-1, -4)}",
    "local packed = struct.pack('>bHi3<lds c2Bc0', -2, 515, -5, 2 ^ 40, 1.5, 'ab', 'xyz', 3, 'def') return {packed, \
     cjson.encode({struct.unpack('>bHi3<lds c2Bc0', packed)}), struct.size('!4bix'), (pcall(struct.unpack, 'i', 'a'))}",
    "return {(pcall(math.random, 0)), (pcall(math.random, 2, 1)), (pcall(math.random, 1, 2, 3))}",
];

/// Commands on the state of a connection and the script cache. `SHA` is the hash of `return(1)`. The watched key never
/// repeats a value, because a cache compares contents.
const STATEFUL: &[&str] = &[
    "MULTI",
    "MULTI",
    "EXEC",
    "EXEC",
    "EXEC extra",
    "DISCARD",
    "DISCARD extra",
    "MULTI extra",
    "WATCH",
    "WATCH count",
    "UNWATCH",
    "NOSUCH",
    "GET count",
    "INCR count",
    "SCRIPT LOAD return(1)",
    "SCRIPT LOAD return(",
    "SCRIPT EXISTS SHA",
    "SCRIPT FLUSH",
    "SCRIPT FLUSH now",
    "EVAL return(1) 1 count",
    "EVAL return(1) 2 count",
    "EVAL return(1) -1",
    "EVALSHA SHA 0",
    "EVALSHA SHA 1 count",
    "CLIENT SETNAME name",
    "CLIENT GETNAME",
    "PING",
];

/// Two connections with the same protocol, to empty databases.
pub(super) struct Pair {
    quorate: Connection,
    redis: Connection,
    /// The seed and the protocol.
    label: String,
    recent: VecDeque<Vec<Text>>,
    /// The commands that have returned something other than an error.
    pub(super) succeeded: BTreeSet<Text>,
}

pub(super) fn words(command: &str) -> Vec<Text> {
    command.split(' ').map(Text::from).collect()
}

fn on_key(name: &str, key: &Text, rest: &[Text]) -> Vec<Text> {
    [&[name.into(), key.clone()], rest].concat()
}

pub(super) fn watch_writes_without_effect(quorate: &str, redis: &str) {
    let mut pair = Pair::open(quorate, redis, "WATCH".to_owned());
    for (create, transactions) in WRITES_WITHOUT_EFFECT {
        for transaction in *transactions {
            let calls: String =
                transaction.split(';').map(|call| format!("redis.pcall('{}')", call.replace(' ', "','"))).collect();
            for command in ["DEL w", create, "WATCH w", &format!("EVAL {calls} 1 w"), "MULTI", "EXEC", "DEL w"] {
                pair.same(&words(command));
            }
        }
    }
}

/// Runs `count` random requests and the fixed scripts. Returns the names of the commands that succeeded.
pub(super) fn run(
    quorate: &str,
    redis: &str,
    protocol: u8,
    (seed, is_wide): (u64, bool),
    count: usize,
) -> BTreeSet<Text> {
    let mut pair = Pair::open(quorate, redis, format!("QUORATE_SEED={seed}, RESP{protocol}"));
    assert!(!pair.both(&words(&format!("HELLO {protocol}"))).0.is_error());
    pair.both(&words("DEL string hash list set zset lex"));
    let mut generator = Generator::new(seed, is_wide);
    for _ in 0..count {
        let key = generator.key();
        match generator.below(20) {
            0 => pair.transaction(&mut generator, key),
            1 => pair.scripted(&mut generator, key),
            2 => drop(
                pair.same(&[vec!["EVAL".into(), PATTERN_SCRIPT.into(), "0".into()], generator.pattern_case()].concat()),
            ),
            _ => pair.command(&generator.command(key)),
        }
        if generator.below(4) == 0 {
            pair.compare_state(key);
        }
    }
    pair.both(&words(&format!("DEL {OTHER_KEYS}")));
    for _ in 0..count {
        pair.across_keys(&mut generator);
    }
    super::streams::run(&mut pair, &mut generator, count);
    for script in SCRIPTS {
        pair.same(&["EVAL", script, "1", "string", "argument"].map(Text::from));
    }
    let sha = String::from_utf8(pair.same(&words("SCRIPT LOAD return(1)")).leaves().remove(0).0).unwrap();
    // An aborted transaction leaves the script cache as it is.
    for change in ["SCRIPT FLUSH", "SCRIPT LOAD return(1)", "EVAL return(1) 0"] {
        let exists = format!("SCRIPT EXISTS {sha}");
        for command in ["WATCH count", "INCR count", "MULTI", change, "EXEC", &exists, "SCRIPT FLUSH"] {
            pair.same(&words(command));
        }
    }
    for _ in 0..count {
        pair.same(&words(&STATEFUL[generator.below(STATEFUL.len())].replace(" SHA", &format!(" {sha}"))));
    }
    pair.succeeded
}

/// Returns a command on `key` alone whose reply and effect are the same on both servers, apart from order.
fn exact_command(generator: &mut Generator, key: &str) -> Vec<Text> {
    loop {
        let args = generator.command(key);
        let is_inexact = [RANDOM, SCANS, INEXACT].iter().any(|names| is_one_of(&args, names));
        let may_be_refused = is_one_of(&args, EXPIRING) && args.iter().any(|arg| arg.number() > Some(later_seconds()));
        if !(is_inexact
            || may_be_refused
            || sets_relative_expiry(&args)
            || (is_one_of(&args, MULTI_KEY) && args.len() > 2))
        {
            return args;
        }
    }
}

fn in_order(args: &[Text], reply: Frame) -> Frame {
    if is_one_of(args, UNORDERED) { reply.sorted(if args[0].is("HGETALL") { 2 } else { 1 }) } else { reply }
}

impl Pair {
    fn open(quorate: &str, redis: &str, label: String) -> Self {
        let [quorate, redis] = [quorate, redis].map(|address| Connection::open(address).unwrap());
        Self { quorate, redis, label, recent: VecDeque::new(), succeeded: BTreeSet::new() }
    }

    pub(super) fn both(&mut self, args: &[Text]) -> (Frame, Frame) {
        self.record(args);
        (self.quorate.call(args), self.redis.call(args))
    }

    fn record(&mut self, args: &[Text]) {
        self.recent.push_back(args.to_vec());
        self.recent.drain(..self.recent.len().saturating_sub(12));
    }

    pub(super) fn check(&self, agree: bool, ours: &Frame, theirs: &Frame) {
        let recent = || self.recent.iter().map(|args| format!("  {args:?}\n")).collect::<String>();
        assert!(agree, "{}: after\n{}Quorate: {ours:?}\nRedis:   {theirs:?}", self.label, recent());
    }

    pub(super) fn same(&mut self, args: &[Text]) -> Frame {
        let (ours, theirs) = self.both(args);
        let (ours, theirs) = (in_order(args, ours), in_order(args, theirs));
        self.check(ours == theirs, &ours, &theirs);
        ours
    }

    /// Compares numbers with a tolerance, and anything else exactly. Returns both replies.
    fn close(&mut self, args: &[Text], tolerance: impl Fn(f64) -> f64) -> (Frame, Frame) {
        let (ours, theirs) = self.both(args);
        let is_close =
            ours.number::<f64>().zip(theirs.number::<f64>()).is_some_and(|(a, b)| (a - b).abs() <= tolerance(b));
        self.check(ours == theirs || (is_close && ours.shape() == theirs.shape()), &ours, &theirs);
        (ours, theirs)
    }

    fn close_in_time(&mut self, args: &[Text], unit_ms: i64) -> Frame {
        self.close(args, |time| if time < 0.0 { 0.0 } else { (CLOCK_TOLERANCE_MS / unit_ms) as f64 }).0
    }

    fn command(&mut self, args: &[Text]) {
        let reply = match args {
            _ if is_one_of(args, RANDOM) => self.random(args),
            _ if is_one_of(args, SCANS) => self.scan(args),
            _ if args[0].is("TTL") => self.close_in_time(args, 1000),
            _ if args[0].is("PTTL") => self.close_in_time(args, 1),
            _ if is_one_of(args, INEXACT) => self.add_float(args),
            _ if is_one_of(args, EXPIRING) => self.set_expiry(args),
            _ => self.same(args),
        };
        if !reply.is_error() {
            self.succeeded.insert(Text(args[0].0.to_ascii_uppercase()));
            if is_one_of(args, EXPIRING) {
                self.align_expiry(&args[1], sets_relative_expiry(args));
            }
        }
    }

    /// Like [`Pair::same`], but an expiry that only Quorate refuses is not sent to Redis.
    fn set_expiry(&mut self, args: &[Text]) -> Frame {
        self.record(args);
        let ours = self.quorate.call(args);
        if format!("{ours:?}").contains("at most 3650 days") {
            let longest = quorate::kv::LONGEST_TTL.as_secs() as i64;
            self.check(args.iter().any(|arg| arg.number() > Some(longest)), &ours, &ours);
            return ours;
        }

        let theirs = self.redis.call(args);
        self.check(ours == theirs, &ours, &theirs);
        ours
    }

    /// Compares the expiries, then replaces one that depends on a clock.
    fn align_expiry(&mut self, key: &Text, is_relative: bool) {
        let (ours, theirs) = self.both(&on_key("PEXPIRETIME", key, &[]));
        let [our_time, their_time] = [&ours, &theirs].map(|reply| reply.number::<i64>().unwrap());
        let is_inexact = is_relative && their_time > 0;
        let tolerance = if is_inexact { CLOCK_TOLERANCE_MS } else { 0 };
        self.check((our_time - their_time).abs() <= tolerance, &ours, &theirs);
        if is_inexact {
            self.same(&on_key("EXPIREAT", key, &words(&later_seconds().to_string())));
        }
    }

    fn add_float(&mut self, args: &[Text]) -> Frame {
        // The error of a `long double` is relative to the operands, which can be far larger than their sum.
        let amount = args.last().and_then(Text::number::<f64>).unwrap_or(0.0);
        let (ours, theirs) = self.close(args, |sum| (sum.abs() + amount.abs()) * 1e-15 + 1e-16);
        if ours != theirs {
            let sum = ours.leaves().remove(0);
            self.same(&match args {
                [_, key, field, _] => on_key("HSET", key, &[field.clone(), sum]),
                _ => on_key("SET", &args[1], &[sum, "KEEPTTL".into()]),
            });
        }
        ours
    }

    /// Checks that the reply has the shape of Redis's, and holds elements of the collection.
    fn random(&mut self, args: &[Text]) -> Frame {
        self.record(args);
        let (key, copy) = (&args[1], Text::from("copy"));
        self.redis.call(&on_key("DEL", &copy, &[]));
        self.redis.call(&on_key("COPY", key, std::slice::from_ref(&copy)));
        let (ours, theirs) =
            (self.quorate.call(args), self.redis.call(&[&[args[0].clone(), copy], &args[2..]].concat()));
        self.check(ours.shape() == theirs.shape(), &ours, &theirs);
        let leaves = ours.leaves();
        if ours.is_error() || leaves.is_empty() {
            return ours;
        }
        let (all, group) = match args[0].0[0].to_ascii_uppercase() {
            b'H' => (on_key("HGETALL", key, &[]), 2),
            b'Z' => (on_key("ZRANGE", key, &words("0 -1 WITHSCORES")), 2),
            _ => (on_key("SMEMBERS", key, &[]), 1),
        };
        let all = self.redis.call(&all);
        let (elements, chosen) = (all.leaves(), leaves.chunks(if args.len() == 4 { 2 } else { 1 }));
        let may_repeat = args.get(2).is_some_and(|count| count.0.starts_with(b"-"));
        let is_distinct = chosen.clone().collect::<BTreeSet<_>>().len() == chosen.len();
        let are_members = chosen.clone().all(|one| elements.chunks(group).any(|element| element.starts_with(one)));
        self.check(are_members && (may_repeat || is_distinct), &ours, &all);
        if args[0].is("SPOP") {
            self.redis.call(&on_key("SREM", key, &leaves));
        }
        ours
    }

    /// Compares Quorate's only page with all pages of Redis.
    fn scan(&mut self, args: &[Text]) -> Frame {
        let (ours, theirs) = self.both(args);
        if ours.is_error() || theirs.is_error() {
            self.check(ours == theirs, &ours, &theirs);
            return ours;
        }
        let (mut next, mut found) = (args.to_vec(), Vec::new());
        next[2] = "0".into();
        let cursor = loop {
            let page = self.redis.call(&next);
            found.extend_from_slice(page.items()[1].items());
            next[2] = page.leaves().remove(0);
            if next[2].is("0") {
                break page.items()[0].clone();
            }
        };
        let group = if args[0].is("SSCAN") { 1 } else { 2 };
        let mut expected = Frame::Aggregate('*', found).sorted(group);
        if let (Frame::Aggregate(_, members), 1) = (&mut expected, group) {
            // Redis can return a member twice while it resizes a table.
            members.dedup();
        }
        self.check(ours.items()[0] == cursor && ours.items()[1].clone().sorted(group) == expected, &ours, &expected);
        ours
    }

    fn transaction(&mut self, generator: &mut Generator, key: &str) {
        let commands: Vec<_> = (0..generator.below(5)).map(|_| exact_command(generator, key)).collect();
        if generator.below(2) == 0 {
            self.same(&on_key("WATCH", &key.into(), &[]));
        }
        self.exec(&commands);
    }

    /// Sends commands on several keys by themselves, in a transaction or from a script that declares none of them.
    fn across_keys(&mut self, generator: &mut Generator) {
        let args = generator.across_keys();
        match generator.below(8) {
            0 => {
                self.same(&words(&format!("WATCH {OTHER_KEYS}")));
                self.exec(&[args, generator.across_keys(), generator.across_keys()]);
            }
            1 if !is_one_of(&args, UNORDERED) => {
                self.same(
                    &[["EVAL", "return {redis.pcall(unpack(ARGV))}", "0"].map(Text::from).to_vec(), args].concat(),
                );
            }
            _ => self.command(&args),
        }
        if generator.below(2) == 0 {
            self.compare_value(OTHER_KEYS.split(' ').nth(generator.below(6)).unwrap());
        }
    }

    fn exec(&mut self, commands: &[Vec<Text>]) {
        self.same(&words("MULTI"));
        commands.iter().for_each(|args| drop(self.same(args)));
        let replies = self.both(&words("EXEC"));
        let [ours, theirs] = [replies.0, replies.1].map(|reply| match reply {
            Frame::Aggregate(marker, replies) if replies.len() == commands.len() => {
                Frame::Aggregate(marker, commands.iter().zip(replies).map(|(args, one)| in_order(args, one)).collect())
            }
            other => other,
        });
        self.check(ours == theirs, &ours, &theirs);
    }

    fn scripted(&mut self, generator: &mut Generator, key: &str) {
        let args = exact_command(generator, key);
        if !is_one_of(&args, UNORDERED) {
            let script =
                ["return (redis.call(unpack(ARGV)))", "return {redis.pcall(unpack(ARGV))}"][generator.below(2)];
            let name = if generator.below(4) == 0 { "EVAL_RO" } else { "EVAL" };
            let (ours, theirs) = self.both(&[[name, script, "1", key].map(Text::from).to_vec(), args].concat());
            // Lua rounds the largest integers to 2^63, whose conversion in Redis depends on the processor.
            let is_largest = |reply: &Frame| matches!(reply, Frame::Leaf(':', n) if n.number() == Some(i64::MAX));
            let overflows =
                is_largest(&ours) || matches!(&ours, Frame::Aggregate(_, all) if all.iter().any(is_largest));
            self.check(ours == theirs || overflows, &ours, &theirs);
        }
    }

    /// Compares a key's state. A key that has another type than its name is then deleted.
    fn compare_state(&mut self, key: &str) {
        if !self.compare_value(key).is(key) && key != "lex" {
            self.same(&words(&format!("DEL {key}")));
        }
    }

    /// Compares the type, the whole value and the expiry, and returns the type.
    fn compare_value(&mut self, key: &str) -> Text {
        let value_type = self.same(&words(&format!("TYPE {key}"))).leaves().remove(0);
        self.same(&words(&match &value_type.0[..] {
            b"hash" => format!("HGETALL {key}"),
            b"list" => format!("LRANGE {key} 0 -1"),
            b"set" => format!("SMEMBERS {key}"),
            b"zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            _ => format!("GET {key}"),
        }));
        self.same(&words(&format!("PEXPIRETIME {key}")));
        value_type
    }
}
