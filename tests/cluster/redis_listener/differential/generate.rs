//! Random commands with awkward arguments.

use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::wire::Text;

pub(super) const MULTI_KEY: &str = "DEL UNLINK EXISTS TOUCH MGET";

/// The keys that change their type. In `lex` all scores are equal, as ranges by member require.
const KEYS: &[&str] = &["string", "hash", "list", "set", "zset"];

/// Each key with the commands that are mostly sent to it. `@` is the key. A word in lower case names a pool of
/// arguments, and may have the suffix `?` (optional), `*` (up to three) or `+` (one to four).
const TEMPLATES: &[(&str, &str)] = &[
    (
        "string",
        "SET @ value; SET @ int; SET @ value set_option*; SETNX @ value; SETEX @ time value; PSETEX @ time value; \
         GET @; GETSET @ value; GETDEL @; GETEX @ set_option*; APPEND @ value; STRLEN @; GETRANGE @ int int; \
         SUBSTR @ int int; SETRANGE @ int value; INCR @; DECR @; INCRBY @ int; DECRBY @ int; INCRBYFLOAT @ float; \
         MGET @ key*; MSET @ value; \
         SETBIT @ offset bit; GETBIT @ offset; BITCOUNT @ int?; BITCOUNT @ index index unit?; BITPOS @ bit index?; \
         BITPOS @ bit index index unit?; BITFIELD @ bit_field*; BITFIELD @ bit_field+; BITFIELD_RO @ bit_field?; \
         BITFIELD_RO @ GET encoding place",
    ),
    (
        "any",
        "DEL @; UNLINK @ key?; EXISTS @ key*; TOUCH @ key?; TYPE @; EXPIRE @ time expire_option*; \
         PEXPIRE @ time expire_option?; EXPIREAT @ time expire_option?; PEXPIREAT @ time expire_option*; PERSIST @; \
         TTL @; PTTL @; EXPIRETIME @; PEXPIRETIME @",
    ),
    (
        "hash",
        "HSET @ field_value+; HMSET @ field_value+; HSETNX @ member value; HDEL @ member+; HGET @ member; \
         HMGET @ member+; HEXISTS @ member; HSTRLEN @ member; HLEN @; HKEYS @; HVALS @; HGETALL @; \
         HINCRBY @ member int; HINCRBYFLOAT @ member float; HRANDFIELD @ int?; HRANDFIELD @ int WITHVALUES; \
         HSCAN @ 0 scan_option*",
    ),
    (
        "list",
        "LPUSH @ member+; RPUSH @ member+ member+; LPUSHX @ member+; RPUSHX @ member+; LPOP @ int?; RPOP @ int?; \
         LLEN @; LINDEX @ int; LSET @ int member; LRANGE @ int int; LTRIM @ int int; LINSERT @ side member member; \
         LREM @ int member; LPOS @ member lpos_option*",
    ),
    (
        "set",
        "SADD @ member+; SADD @ member+; SREM @ member+; SCARD @; SISMEMBER @ member; SMISMEMBER @ member+; \
         SMEMBERS @; SPOP @ int?; SRANDMEMBER @ int?; SSCAN @ 0 scan_option*",
    ),
    (
        "zset",
        "ZADD @ score_member+; ZADD @ score_member+; ZADD @ zadd_option* score_member; ZINCRBY @ float member; \
         ZADD @ zadd_option* score_member+; ZREM @ member+; ZCARD @; ZSCORE @ member; ZMSCORE @ member+; \
         ZRANK @ member; ZREVRANK @ member; ZCOUNT @ bound bound; ZPOPMIN @ int?; ZPOPMAX @ int?; \
         ZRANGE @ int int range_option*; ZRANGE @ bound bound BYSCORE range_option*; \
         ZREVRANGE @ int int range_option?; ZRANGEBYSCORE @ bound bound range_option*; \
         ZREVRANGEBYSCORE @ bound bound range_option*; ZREVRANGEBYSCORE @ small small; \
         ZREMRANGEBYRANK @ int int; ZREMRANGEBYSCORE @ bound bound; \
         ZRANDMEMBER @ int?; ZRANDMEMBER @ int WITHSCORES; ZSCAN @ 0 scan_option*",
    ),
    (
        "lex",
        "ZADD @ 0 member 0 member 0 member; ZLEXCOUNT @ edge edge; ZRANGEBYLEX @ edge edge range_option?; \
         ZREVRANGEBYLEX @ edge edge range_option?; ZRANGE @ edge edge BYLEX range_option*; ZREMRANGEBYLEX @ edge edge",
    ),
];

/// Commands on several keys, and those that fill the keys.
const ACROSS_KEYS: &str = "RPUSH a_list member+; SADD a_set member+; ZADD a_zset positive member positive member; \
    PEXPIREAT other LATER000; MSET other member other member; MSETNX other member other member; MGET other+; DEL other+; \
    BITOP logic other other+; EXISTS other+; RENAME other other; RENAMENX other other; COPY other other copy_option?; \
    LMOVE a_list a_list end end; RPOPLPUSH a_list a_list; LMPOP two a_list a_list end count?; SMOVE a_set a_set member; \
    SDIFF a_set+; SINTER a_set+; SUNION a_set+; SDIFFSTORE other a_set+; SINTERSTORE other a_set+; \
    SUNIONSTORE a_set a_set+; SINTERCARD two a_set a_set limit*; ZMPOP two a_zset a_zset extreme count?; \
    ZDIFF two a_zset a_zset algebra?; ZINTER two a_zset a_zset algebra*; ZUNION two a_zset a_zset algebra*; \
    ZDIFFSTORE other two a_zset a_zset; ZINTERSTORE other two a_zset a_zset algebra?; \
    ZUNIONSTORE a_zset two a_zset a_zset algebra?; ZINTERCARD two a_zset a_zset limit?; \
    ZRANGESTORE a_zset a_zset small small range_option?; ZRANGESTORE other a_zset bound bound BYSCORE range_option?";
pub(super) const OTHER_KEYS: &str = "l1 l2 s1 s2 z1 z2";

/// Each pool's alternatives, which are templates themselves. `_` is the empty string and `~` a space; `BINARY` and
/// `LONG` stand for such values, and `LATER` for [`later_seconds`].
const POOLS: &[(&str, &str)] = &[
    ("stream", "x1|x1|x1|x1|x1|x1|x1|x1|x2|x2|l1"),
    ("group", "g1|g1|g1|g1|g1|g2"),
    ("consumer", "c1|c1|c2|BINARY"),
    ("id", "ID|ID|ID|ID|ID|ID|ID|ID|ID|ID|ID|ID|0|0-0|odd_id"),
    ("odd_id", "x|1-|-1|1-2-3|_|18446744073709551616|-|+"),
    ("new_id", "NEXT-*|NEXT-*|NEXT-*|NEXT|NEXT-1|id"),
    ("from", "-|-|-|id|(ID"),
    ("to", "+|+|+|id|(ID"),
    ("trim", "MAXLEN 40|MAXLEN = 25|MINID ID|MAXLEN 30|MAXLEN 3|MAXLEN -1|MAXLEN 9 LIMIT 1|MAXLEN 9 MINID 0"),
    ("idle", "0|0|0|0|-1|1000000000|x"),
    ("claim_option", "FORCE|JUSTID|IDLE 2000000000|TIME 5|RETRYCOUNT small|LASTID id|IDLE|junky"),
    ("start", "$|0|0|id"),
    ("entries_read", "ENTRIESREAD small"),
    ("undelivered", ">|>|>|>|>|>|>|>|0|id|$"),
    ("read_option", "COUNT 2|COUNT 3|COUNT small|NOACK"),
    ("timeout", "0.001|0.001|0.001|0.001|0.001|0.001|-1|x"),
    ("offset", "0|1|7|8|9|15|23|100|0|3|-1|x|4294967296"),
    ("bit", "0|1|0|1|0|1|2|x"),
    ("index", "small|small|small|9|-9|17|-17|100|-100|x"),
    ("unit", "BIT|BIT|BIT|BYTE|x"),
    ("logic", "AND|OR|XOR|NOT|x"),
    ("bit_field", "GET encoding place|SET encoding place amount|INCRBY encoding place amount|OVERFLOW overflow"),
    ("encoding", "u8|i8|u1|i1|i5|u16|u63|i64|u8|i8|u4|u64|i0|x"),
    ("place", "offset|0|5|#0|#1|#2|#-1"),
    ("amount", "small|small|100|-100|255|128|-129|999|x"),
    ("overflow", "WRAP|SAT|FAIL|SAT|FAIL|x"),
    ("key", "string|hash|list|set|zset"),
    ("other", "l1|l2|s1|s2|z1|z2"),
    ("a_list", "l1|l2|l1|l2|l1|l2|other"),
    ("a_set", "s1|s2|s1|s2|s1|s2|other"),
    ("a_zset", "z1|z2|z1|z2|z1|z2|s1|other"),
    ("two", "2|2|2|2|2|2|2|1|0|-1|9|x"),
    ("positive", "1|2|0.5|7|inf"),
    ("copy_option", "REPLACE|REPLACE|x"),
    ("end", "LEFT|RIGHT|LEFT|RIGHT|MIN"),
    ("extreme", "MIN|MAX|MIN|MAX|LEFT"),
    ("count", "COUNT small|COUNT 2|COUNT"),
    ("limit", "LIMIT small|LIMIT"),
    ("algebra", "WITHSCORES|WITHSCORES|WEIGHTS positive positive|WEIGHTS 1 x|AGGREGATE extreme|AGGREGATE SUM"),
    ("small", "0|1|2|3|5|-1|-2|-3|-1|0"),
    ("int", "small|small|small|small|small|small|10|-10|100|odd_int"),
    (
        "odd_int",
        "9223372036854775807|-9223372036854775808|9223372036854775808|-9223372036854775807|4611686018427387904|\
         2147483648|-0|+1|01|1.0|~1|1~|_|x|1e2",
    ),
    ("float", "small|small|1.5|-0.25|0.1|3.0e3|odd_float"),
    ("odd_float", "inf|-inf|+inf|Infinity|nan|-0|.5|5.|+2|1e17|1e-5|123456789.123456789|1e|~1|1~|_|x|--1|."),
    ("member", "a|b|c|a|b|c|ab|B|1|10|-1|_|odd_member"),
    ("odd_member", "BINARY|LONG|é|\"\\|{\"base64\":\"YQ==\"}|a~b|\r\n|*|[a]|nx"),
    ("value", "member|int|float"),
    ("field_value", "member value"),
    ("score_member", "float member"),
    ("time", "5000000|7000000|LATER|LATER|LATER000|LATER499|LATER500|0|-1|odd_int"),
    ("set_option", "NX|XX|GET|KEEPTTL|PERSIST|EX time|PX time|EXAT time|PXAT time"),
    ("expire_option", "NX|XX|GT|LT"),
    ("side", "BEFORE|AFTER"),
    ("lpos_option", "RANK int|COUNT int|MAXLEN int"),
    ("scan_option", "MATCH glob|MATCH glob|COUNT int"),
    ("glob", "*|a*|?|*b|[a-c]|[^a]*|[c-a]?|\\*|\\[a]|[a|*1*|[]|[\\]a]|a\\|_|?*?"),
    ("zadd_option", "NX|XX|GT|LT|CH|INCR"),
    ("bound", "float|float|-inf|+inf|-inf|+inf|(0|(1|(1.5|(-inf|(inf|(|(x|1e999"),
    ("edge", "-|+|-|+|[a|(a|[b|(c|[ab|[|(|[1|a|_|+a"),
    ("range_option", "WITHSCORES|REV|LIMIT small small|LIMIT int int"),
    ("junk", "value|odd_int|set_option|zadd_option|range_option|scan_option"),
];

/// The parts of random Lua patterns, subjects and replacements.
const PATTERN_PARTS: &str =
    "a b a . %a %d %s %W [ab] [^a] [a-c] []] [%d-] * + - ? ( ) (a) (.) () ^ $ % %1 %b() %f[%w] [";
const SUBJECT_PARTS: &str = "a a b c 1 ( ) ] - ^ ~ %";
const REPLACEMENT_PARTS: &str = "x %0 %1 %2 %% %x";

/// A random generator, and whether it makes collections that are large enough to need several small pages.
pub(super) struct Generator(StdRng, bool);

impl Generator {
    pub(super) fn new(seed: u64, is_wide: bool) -> Self {
        Self(StdRng::seed_from_u64(seed), is_wide)
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound)
    }

    pub(super) fn pick<'a>(&mut self, choices: impl Iterator<Item = &'a str>) -> &'a str {
        choices.collect::<Vec<_>>().choose(&mut self.0).unwrap()
    }

    /// Returns the names of all commands that are generated.
    pub(super) fn names() -> impl Iterator<Item = &'static str> {
        let groups = TEMPLATES.iter().map(|(_, templates)| *templates).chain([ACROSS_KEYS]);
        groups.flat_map(|templates| templates.split("; ")).map(|one| one.split(' ').next().unwrap())
    }

    /// Returns a command on some of [`OTHER_KEYS`].
    pub(super) fn across_keys(&mut self) -> Vec<Text> {
        let choices = if self.below(3) == 0 { 3 } else { usize::MAX };
        let (template, mut args) = (self.pick(ACROSS_KEYS.split("; ").take(choices)), Vec::new());
        self.expand(template, &mut args);
        args
    }

    pub(super) fn key(&mut self) -> &'static str {
        if self.below(8) == 0 { "lex" } else { self.pick(KEYS.iter().copied()) }
    }

    /// Returns a command on `key`, usually one for the type after which the key is named.
    pub(super) fn command(&mut self, key: &str) -> Vec<Text> {
        loop {
            let group = match self.below(20) {
                _ if key == "lex" => key,
                0 => self.pick(KEYS.iter().copied()),
                1..=4 => "any",
                _ => key,
            };
            let template = self.pick(TEMPLATES.iter().find(|(name, _)| *name == group).unwrap().1.split("; "));
            let mut args = Vec::new();
            self.expand(template, &mut args);
            args[1] = key.into();
            if self.below(8) == 0 && !(key == "lex" && args[0].is("ZADD")) {
                self.damage(&mut args);
            }
            if self.below(4) == 0 {
                args.iter_mut().for_each(|arg| arg.0.make_ascii_lowercase());
            }
            if is_comparable(&args) {
                return args;
            }
        }
    }

    pub(super) fn expand(&mut self, template: &str, args: &mut Vec<Text>) {
        for word in template.split(' ') {
            let Some((_, pool)) = POOLS.iter().find(|(name, _)| *name == word.trim_end_matches(['?', '*', '+'])) else {
                args.push(match word {
                    "BINARY" => Text(b"\xff\xc3\x01".to_vec()),
                    "a" | "b" | "c" if self.1 && self.below(4) > 0 => {
                        Text(format!("{word}-member-{}", self.below(25)).into())
                    }
                    "BITFIELD_RO" => word.into(),
                    "LONG" => Text(vec![b'z'; 60]),
                    _ if word.starts_with("LATER") => Text(format!("{}{}", later_seconds(), &word[5..]).into()),
                    _ => word.replace('_', "").replace('~', " ").as_str().into(),
                });
                continue;
            };
            let count = match word.chars().last() {
                Some('?') => self.below(2),
                Some('*') => self.below(4),
                Some('+') if self.1 && (word.contains("member") || word.contains("field")) => 1 + self.below(24),
                Some('+') => 1 + self.below(4),
                _ => 1,
            };
            for _ in 0..count {
                let alternative = self.pick(pool.split('|'));
                self.expand(alternative, args);
            }
        }
    }

    /// Removes, inserts or replaces an argument after the key.
    fn damage(&mut self, args: &mut Vec<Text>) {
        let (at, mut junk) = (2 + self.below(args.len() - 1), Vec::new());
        if self.below(3) > 0 {
            self.expand("junk", &mut junk);
        }
        let end = args.len().min(at + self.below(2));
        args.splice(at..end, junk);
    }

    /// Returns a subject, a Lua pattern, a replacement and a start position.
    pub(super) fn pattern_case(&mut self) -> Vec<Text> {
        let mut join = |parts: &'static str, max| {
            let text: String = (0..self.below(max)).map(|_| self.pick(parts.split(' '))).collect();
            Text(text.replace('~', " ").into())
        };
        let mut args = vec![join(SUBJECT_PARTS, 9), join(PATTERN_PARTS, 5), join(REPLACEMENT_PARTS, 3)];
        self.expand("small", &mut args);
        args
    }
}

/// Returns a round Unix time about a year ahead.
pub(super) fn later_seconds() -> i64 {
    static LATER: LazyLock<u64> =
        LazyLock::new(|| (UNIX_EPOCH.elapsed().unwrap().as_secs() / 10_000_000 + 4) * 10_000_000);
    *LATER as i64
}

pub(super) fn is_one_of(args: &[Text], names: &str) -> bool {
    names.split(' ').any(|name| args[0].is(name))
}

/// Returns whether the command can set an expiry that depends on the clock.
pub(super) fn sets_relative_expiry(args: &[Text]) -> bool {
    is_one_of(args, "SETEX PSETEX EXPIRE PEXPIRE")
        || (is_one_of(args, "SET GETEX") && args.iter().any(|arg| arg.is("EX") || arg.is("PX")))
}

/// Excludes expiries that pass during the test, and sizes that only Quorate limits.
fn is_comparable(args: &[Text]) -> bool {
    let has = |range: std::ops::RangeInclusive<i64>| {
        args.iter().filter_map(Text::number).any(|number| range.contains(&number))
    };
    let is_large = is_one_of(args, "SETRANGE") && has(1000..=i64::MAX)
        || is_one_of(args, "SETBIT BITFIELD") && has(1000..=u32::MAX.into());
    let repeats_much = is_one_of(args, "SRANDMEMBER HRANDFIELD ZRANDMEMBER") && has(i64::MIN + 1..=-1000);
    let is_soon = sets_relative_expiry(args) && has(1..=1_000_000);
    // Other arguments of these commands would become keys of their own.
    let is_other_key = args[0].is("MSET") && args.len() > 3;
    // Redis 7.0 overflows when it negates this rank. Quorate refuses it, as later versions do.
    let overflows = args[0].is("LPOS") && has(i64::MIN..=i64::MIN);
    let has_empty_key = is_one_of(args, MULTI_KEY) && args.iter().any(|arg| arg.0.is_empty());
    !(has_empty_key || overflows || is_large || repeats_much || is_soon || is_other_key)
}
