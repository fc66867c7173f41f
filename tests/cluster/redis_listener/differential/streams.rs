//! Random commands on streams, and blocking commands whose wait is short.

use super::compare::{Pair, words};
use super::generate::Generator;
use super::wire::{Frame, Text};

/// `NEXT` is a time after that of most entries, and `ID` a recent ID.
const TEMPLATES: &str = "XADD stream new_id member value; XADD stream new_id member value member value; \
    XADD stream new_id member value; XADD stream new_id member value; XADD stream trim new_id member value; \
    XADD stream NOMKSTREAM new_id member value member?; XLEN stream; XRANGE stream from to count?; \
    XREVRANGE stream to from count?; XDEL stream id+; XTRIM stream trim; XSETID stream NEXT; \
    XREAD count? STREAMS stream start; XREAD STREAMS stream stream start id?; \
    XGROUP CREATE stream group start MKSTREAM; XGROUP CREATE stream group start entries_read?; \
    XGROUP SETID stream group start entries_read?; XGROUP DESTROY stream g2; XGROUP CREATECONSUMER stream group consumer; \
    XGROUP DELCONSUMER stream group consumer; XREADGROUP GROUP group consumer read_option* STREAMS stream undelivered; \
    XREADGROUP GROUP group consumer read_option? STREAMS stream undelivered; \
    XREADGROUP GROUP group consumer STREAMS x1 x2 undelivered undelivered; XACK stream group id+; XPENDING stream group; \
    XPENDING stream group from to small consumer?; XPENDING stream group IDLE idle - + 10; \
    XCLAIM stream group consumer idle id+ claim_option*; XAUTOCLAIM stream group consumer idle from count?; \
    XAUTOCLAIM stream group consumer 0 - COUNT 2 JUSTID; XINFO STREAM stream; XINFO STREAM stream FULL count?; \
    XINFO GROUPS stream; XINFO CONSUMERS stream group";

const BLOCKING: &str = "RPUSH a_list member+; ZADD a_zset positive member positive member; BLPOP a_list+ timeout; \
    BRPOP a_list+ timeout; BLMOVE a_list a_list LEFT RIGHT timeout; BRPOPLPUSH a_list a_list timeout; \
    BLMPOP 0.001 two a_list a_list end count?; BZPOPMIN a_zset+ timeout; BZPOPMAX a_zset+ timeout; \
    BZMPOP 0.001 two a_zset a_zset extreme count?";

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    TEMPLATES.split("; ").chain(BLOCKING.split("; ")).map(|template| template.split(' ').next().unwrap())
}

fn generate(generator: &mut Generator, templates: &'static str, time: usize) -> Vec<Text> {
    let (template, mut args) = (generator.pick(templates.split("; ")), Vec::new());
    generator.expand(template, &mut args);
    for Text(arg) in args.iter_mut().skip(1) {
        let text = String::from_utf8_lossy(arg).into_owned();
        let recent = format!("{}{}", time.saturating_sub(generator.below(10)), ["", "-0", "-1"][generator.below(3)]);
        if text == "ID" || text == "(ID" || text.starts_with("NEXT") {
            *arg = text.replace("ID", &recent).replace("NEXT", &time.to_string()).into();
        }
    }
    args
}

/// Hides the numbers that depend on the clock, or on Redis's radix tree.
fn masked(frame: Frame, args: &[Text]) -> Frame {
    let Frame::Aggregate(marker, mut items) = frame else { return frame };
    let is_pending_entry = args[0].is("XPENDING") && items.len() == 4 && matches!(items[2], Frame::Leaf(':', _));
    for index in 1..items.len() {
        let is_named = |name| matches!(&items[index - 1], Frame::Leaf(_, text) if text.is(name));
        let is_time = args[0].is("XINFO")
            && matches!(&items[index], Frame::Leaf(':', time) if time.number::<u64>() > Some(1 << 40));
        if is_time
            || (is_pending_entry && index == 2)
            || ["idle", "radix-tree-keys", "radix-tree-nodes"].into_iter().any(is_named)
        {
            items[index] = items[index].shape();
        }
    }
    Frame::Aggregate(marker, items.into_iter().map(|item| masked(item, args)).collect())
}

fn compare(pair: &mut Pair, sent: &[Text], args: &[Text]) {
    let (ours, theirs) = pair.both(sent);
    let (ours, theirs) = (masked(ours, args), masked(theirs, args));
    pair.check(ours == theirs, &ours, &theirs);
    if !ours.is_error() {
        pair.succeeded.insert(args[0].clone());
    }
}

pub(super) fn run(pair: &mut Pair, generator: &mut Generator, count: usize) {
    pair.both(&words("DEL x1 x2 l1 l2 s1 s2 z1 z2"));
    pair.same(&words("RPUSH l1 a"));
    for step in 0..count {
        let args = generate(generator, TEMPLATES, 1 + step / 12);
        if generator.below(10) == 0 {
            let script = ["EVAL", "return redis.pcall(unpack(ARGV))", "0"].map(Text::from);
            compare(pair, &[&script, &args[..]].concat(), &args);
        } else {
            compare(pair, &args, &args);
        }
        if generator.below(8) == 0 {
            let whole = words("XINFO STREAM x1 FULL COUNT 0");
            compare(pair, &whole, &whole);
        }
    }
    pair.same(&words("DEL x1 x2 l1"));
    for step in 0..count / 5 {
        let args = generate(generator, BLOCKING, 0);
        // Redis ends a wait only at its next tick, so most commands run in a transaction, where they cannot wait.
        if step % 10 == 0 {
            compare(pair, &args, &args);
            continue;
        }
        pair.same(&words("MULTI"));
        pair.same(&args);
        compare(pair, &words("EXEC"), &args);
    }
}
