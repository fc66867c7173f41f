//! Enforces the layering described in `src/lib.rs`: which top-level modules may import each other and external crates.
//!
//! The tables below are the rules; update them together with that description. The checker tokenizes the source, so it
//! ignores comments and strings but follows `use` trees, `super::` and fully qualified paths.
//!
//! Code under `#[cfg(test)]` may cross layers (a replica test may boot a simulated cluster). Two rules still apply to
//! it: tests of pure modules use no clocks or sockets, and only one module imports rocksdb.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Pure modules, lowest first. They use no runtime, clock, randomness or I/O.
const PURE: &[&str] = &[
    "types",
    "causality",
    "tree",
    "redis_core",
    "atomic",
    "transaction",
    "pacing",
    "quorum",
    "ring",
    "merkle",
    "membership",
    "paxos",
    "gc",
    "snapshot",
];
/// Modules that perform I/O, lowest first. Each may import the ones before it.
const SHELL: &[&str] = &[
    "replica",
    "peers",
    "cluster",
    "repair",
    "coordinator",
    "cache",
    "transactor",
    "collections",
    "watch",
    "pubsub",
    "feed",
    "inspect",
    "node",
];
/// Modules that every [`SHELL`] module may import.
const BELOW_SHELL: &[&str] = &[
    "types",
    "causality",
    "tree",
    "redis_core",
    "atomic",
    "transaction",
    "pacing",
    "quorum",
    "ring",
    "merkle",
    "membership",
    "paxos",
    "gc",
    "snapshot",
    "env",
    "metrics",
    "security",
    "storage",
    "transport",
    "kv",
];

/// Allowed imports per module. Those of shell modules are derived from [`SHELL`] and [`BELOW_SHELL`].
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("causality", &["types"]),
    ("tree", &["types"]),
    ("redis_core", &["types", "causality", "tree"]),
    // An atomic operation can be a Redis program.
    ("atomic", &["types", "causality", "tree", "redis_core"]),
    ("transaction", &["types", "tree", "redis_core"]),
    ("pacing", &["types"]),
    ("quorum", &["types", "causality"]),
    ("ring", &["types", "causality"]),
    ("merkle", &["types", "causality"]),
    ("membership", &["types", "causality"]),
    ("paxos", &["types", "causality"]),
    ("gc", &["types", "causality"]),
    ("snapshot", &["types"]),
    ("env", PURE),
    ("metrics", PURE),
    ("security", &["types", "pacing"]),
    ("storage", &["types", "causality", "pacing", "quorum", "ring", "merkle", "membership", "paxos", "env", "metrics"]),
    (
        "transport",
        &[
            "types",
            "causality",
            "redis_core",
            "atomic",
            "pacing",
            "quorum",
            "ring",
            "merkle",
            "membership",
            "paxos",
            "gc",
            "snapshot",
            "env",
            "metrics",
            "security",
        ],
    ),
    (
        "kv",
        &[
            "types",
            "causality",
            "tree",
            "redis_core",
            "atomic",
            "transaction",
            "pacing",
            "quorum",
            "ring",
            "merkle",
            "membership",
            "paxos",
            "snapshot",
            "env",
            "metrics",
            "security",
            "storage",
            "transport",
        ],
    ),
    // Listeners reach the node only through the traits of `kv`. `http` and `redis` may also import `listener`.
    ("listener", BELOW_SHELL),
    ("http", BELOW_SHELL),
    ("redis", BELOW_SHELL),
    // The client is linked into applications, so it may use only the API, the types in its signatures and the ring.
    ("client", &["kv", "security", "types", "causality", "quorum", "ring", "pacing", "env"]),
];
/// Front ends and the simulator, with the modules they may import in addition to the shell and everything below it.
const FRONT_ENDS: &[(&str, &[&str])] = &[
    ("sim", &[]),
    ("lab", &["sim"]),
    ("backup", &["client"]),
    ("cli", &["http", "client", "sim", "lab", "backup"]),
    ("main", &["cli", "http", "client", "sim"]),
];

/// Restricted paths in non-test code: path prefix, files under `src/` that may use it (by prefix), and the reason.
const RESERVED: &[(&[&str], &[&str], &str)] = &[
    (&["murmur3"], &["types/"], "only types/ may use murmur3, so that key placement is defined in one place"),
    (
        &["tokio", "time"],
        &["env.rs", "env/", "sim/", "client/", "http/", "cli/", "main.rs"],
        "use env::Clock instead, so that the simulator controls time",
    ),
    (&["crate", "storage", "rocks"], ADAPTER_PICKERS, ADAPTER_RULE),
    (&["crate", "storage", "memory"], ADAPTER_PICKERS, ADAPTER_RULE),
    (&["crate", "transport", "tcp"], ADAPTER_PICKERS, ADAPTER_RULE),
    (&["crate", "transport", "faults"], ADAPTER_PICKERS, ADAPTER_RULE),
];
const ADAPTER_PICKERS: &[&str] =
    &["main.rs", "sim/", "lab/platform", "node/builder", "node/faults", "storage/", "transport/"];
const ADAPTER_RULE: &str = "only main, sim, lab and the node builder may choose a storage or transport implementation";

/// The RocksDB crate and the only module that may import it, tests included.
const ROCKS: (&str, &str) = ("rocksdb", "storage/rocks");

/// Path prefixes forbidden in the non-test code of pure modules.
const IMPURE: &[&[&str]] = &[
    &["tokio"],
    &["tokio_util"],
    &["axum"],
    &["hyper"],
    &["hyper_util"],
    &["reqwest"],
    &["rocksdb"],
    &["rand"],
    &["std", "net"],
    &["std", "fs"],
    &["std", "thread"],
    &["std", "process"],
    &["std", "env"],
];
/// Path prefixes forbidden even in the tests of pure modules.
const IMPURE_IN_TESTS: &[&[&str]] = &[&["tokio"], &["axum"], &["hyper"], &["reqwest"], &["std", "net"]];
/// Clock types, forbidden in pure modules at any position in a path.
const CLOCKS: &[&str] = &["Instant", "SystemTime"];

/// Returns the top-level modules that `layer` may import.
fn allowed(layer: &str) -> BTreeSet<&'static str> {
    if let Some((_, below)) = ALLOWED_IMPORTS.iter().find(|(name, _)| *name == layer) {
        return below.iter().copied().chain(matches!(layer, "http" | "redis").then_some("listener")).collect();
    }
    let mut layers: BTreeSet<_> = BELOW_SHELL.iter().copied().collect();
    if layer == "node" {
        layers.extend(["listener", "http", "redis"]);
    }
    match SHELL.iter().position(|name| *name == layer) {
        Some(at) => layers.extend(&SHELL[..at]),
        None => {
            layers.extend(SHELL);
            layers.extend(FRONT_ENDS.iter().find(|(name, _)| *name == layer).unwrap_or(&("", &[])).1);
        }
    }
    layers
}

/// Returns all top-level modules except `main`.
fn layers() -> BTreeSet<&'static str> {
    let named = ALLOWED_IMPORTS.iter().chain(FRONT_ENDS).map(|(name, _)| *name);
    named.chain(SHELL.iter().copied()).filter(|name| *name != "main").collect()
}

// -- Reading Rust ----------------------------------------------------------------------------------------------------

#[derive(Clone, PartialEq, Eq, Debug)]
enum Kind {
    Ident(String),
    /// The `::` separator, the only punctuation token longer than one character.
    Punct(&'static str),
    Other(char),
}

#[derive(Clone, Debug)]
struct Token {
    kind: Kind,
    line: usize,
}

impl Token {
    fn is(&self, c: char) -> bool {
        self.kind == Kind::Other(c)
    }

    fn is_colons(&self) -> bool {
        self.kind == Kind::Punct("::")
    }

    fn ident(&self) -> Option<&str> {
        match &self.kind {
            Kind::Ident(name) => Some(name),
            _ => None,
        }
    }
}

/// Splits source text into tokens, leaving out comments, strings, characters and lifetimes.
fn tokens(source: &str) -> Vec<Token> {
    let text: Vec<char> = source.chars().collect();
    let (mut at, mut line, mut out) = (0, 1, Vec::new());
    while at < text.len() {
        let (c, next) = (text[at], text.get(at + 1).copied().unwrap_or('\0'));
        let start = at;
        match c {
            '/' if next == '/' => at = find(&text, at, |t, i| t[i] == '\n'),
            '/' if next == '*' => at = block_comment(&text, at),
            '"' => at = string(&text, at),
            // 'a' and '\n' are characters, 'a alone is a lifetime.
            '\'' if next == '\\' => at = find(&text, at + 3, |t, i| t[i] == '\'') + 1,
            '\'' if text.get(at + 2) == Some(&'\'') => at += 3,
            '\'' => at = find(&text, at + 1, |t, i| !is_word(t[i])),
            c if is_word(c) => {
                at = find(&text, at, |t, i| !is_word(t[i]));
                let word: String = text[start..at].iter().collect();
                if matches!(word.as_str(), "r" | "br" | "cr") && raw_string(&text, at).is_some() {
                    at = raw_string(&text, at).unwrap();
                } else if !c.is_ascii_digit() {
                    out.push(Token { kind: Kind::Ident(word), line });
                }
            }
            ':' if next == ':' => {
                out.push(Token { kind: Kind::Punct("::"), line });
                at += 2;
            }
            c => {
                if !c.is_whitespace() {
                    out.push(Token { kind: Kind::Other(c), line });
                }
                at += 1;
            }
        }
        line += text[start..at.min(text.len())].iter().filter(|c| **c == '\n').count();
    }
    out
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn find(text: &[char], from: usize, stop: impl Fn(&[char], usize) -> bool) -> usize {
    (from..text.len()).find(|i| stop(text, *i)).unwrap_or(text.len())
}

fn block_comment(text: &[char], from: usize) -> usize {
    let (mut depth, mut at) = (0, from);
    while at < text.len() {
        match (text[at], text.get(at + 1)) {
            ('/', Some('*')) => (depth, at) = (depth + 1, at + 2),
            ('*', Some('/')) => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            break;
        }
    }
    at
}

fn string(text: &[char], from: usize) -> usize {
    let mut at = from + 1;
    while at < text.len() && text[at] != '"' {
        at += if text[at] == '\\' { 2 } else { 1 };
    }
    at + 1
}

/// Returns the end of the raw string whose hashes begin at `from`, if there is one.
fn raw_string(text: &[char], from: usize) -> Option<usize> {
    let quote = find(text, from, |t, i| t[i] != '#');
    (text.get(quote) == Some(&'"')).then(|| {
        let hashes = quote - from;
        let ends = |t: &[char], i: usize| t[i] == '"' && (1..=hashes).all(|h| t.get(i + h) == Some(&'#'));
        find(text, quote + 1, ends) + hashes + 1
    })
}

/// Returns the index after the group that opens at `index` (`(`, `[` or `{`).
fn after_group(tokens: &[Token], index: usize) -> usize {
    let mut depth = 0;
    for (i, token) in tokens.iter().enumerate().skip(index) {
        match token.kind {
            Kind::Other('(' | '[' | '{') => depth += 1,
            Kind::Other(')' | ']' | '}') => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return i + 1;
        }
    }
    tokens.len()
}

/// Returns the index after the item that begins at `at`, including its attributes.
fn after_item(tokens: &[Token], mut at: usize) -> usize {
    while tokens.get(at).is_some_and(|t| t.is('#')) {
        at = after_group(tokens, at + 1);
    }
    let first = tokens.get(at).and_then(Token::ident).unwrap_or_default();
    let item = [
        "fn",
        "pub",
        "impl",
        "mod",
        "struct",
        "enum",
        "trait",
        "async",
        "unsafe",
        "macro_rules",
        "use",
        "const",
        "static",
        "type",
        "extern",
        "let",
    ];
    let to_semicolon =
        tokens[at..].iter().take(5).any(|t| matches!(t.ident(), Some("use" | "let" | "static" | "type")));
    while at < tokens.len() {
        match tokens[at].kind {
            Kind::Other('{') if !to_semicolon => return after_group(tokens, at),
            Kind::Other('(' | '[' | '{') => at = after_group(tokens, at),
            Kind::Other(';') => return at + 1,
            Kind::Other(',') if !item.contains(&first) => return at + 1,
            Kind::Other(')' | ']' | '}') => return at,
            _ => at += 1,
        }
    }
    at
}

/// Returns a flag per token that is set under `#[cfg(test)]`, and the names of test-only modules in other files.
fn test_code(tokens: &[Token]) -> (Vec<bool>, Vec<String>) {
    let (mut under, mut modules, mut at) = (vec![false; tokens.len()], Vec::new(), 0);
    while at < tokens.len() {
        let inner = tokens[at].is('#') && tokens.get(at + 1).is_some_and(|t| t.is('!'));
        let open = at + 1 + usize::from(inner);
        let attribute = tokens[at].is('#') && tokens.get(open).is_some_and(|t| t.is('['));
        if !attribute {
            at += 1;
            continue;
        }
        let end = after_group(tokens, open);
        let words: Vec<&str> = tokens[open..end].iter().filter_map(Token::ident).collect();
        // Code under `not(test)` or `any(test, ..)` can be part of a release build.
        let test = words.first() == Some(&"cfg")
            && words.contains(&"test")
            && !words.contains(&"not")
            && !words.contains(&"any");
        if test {
            let stop = if inner { tokens.len() } else { after_item(tokens, end) };
            under[at..stop].fill(true);
            if let [.., keyword, name, semicolon] = &tokens[at..stop]
                && keyword.ident() == Some("mod")
                && semicolon.is(';')
            {
                modules.extend(name.ident().map(str::to_owned));
            }
            at = stop;
        } else {
            at = end;
        }
    }
    (under, modules)
}

/// A path and its location, with `super`, `self` and `quorate` resolved to `crate::..`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct PathUse {
    path: Vec<String>,
    line: usize,
    test: bool,
}

/// Returns every path in a file. `module` is the file's module path, such as `["quorum", "get"]`.
fn paths(tokens: &[Token], under_test: &[bool], module: &[String]) -> Vec<PathUse> {
    let (mut out, mut at, mut inline) = (Vec::new(), 0, Vec::new());
    let mut depth = 0;
    while at < tokens.len() {
        let token = &tokens[at];
        match &token.kind {
            Kind::Other('{') => depth += 1,
            Kind::Other('}') => {
                depth -= 1;
                inline.retain(|(opened, _)| *opened < depth + 1);
            }
            Kind::Ident(word) if word == "mod" && tokens.get(at + 2).is_some_and(|t| t.is('{')) => {
                inline.push((depth + 1, tokens[at + 1].ident().unwrap_or_default().to_owned()));
                depth += 1;
                at += 3;
                continue;
            }
            Kind::Ident(_) => {
                let mut place = module.to_vec();
                place.extend(inline.iter().map(|(_, name)| name.clone()));
                let mut found = Vec::new();
                let end = parse_use_tree(tokens, at, &[], &mut found);
                out.extend(found.into_iter().map(|(path, i)| PathUse {
                    path: resolve(path, &place),
                    line: tokens[i].line,
                    test: under_test[i],
                }));
                at = end;
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    out
}

/// Reads one path or `use` tree that begins at `at`; returns the token after it.
fn parse_use_tree(tokens: &[Token], mut at: usize, prefix: &[String], out: &mut Vec<(Vec<String>, usize)>) -> usize {
    let (mut path, start) = (prefix.to_vec(), at);
    loop {
        match tokens.get(at).map(|t| &t.kind) {
            Some(Kind::Ident(name)) => path.push(name.clone()),
            Some(Kind::Other('*')) => path.push("*".to_owned()),
            Some(Kind::Other('{')) => {
                let end = after_group(tokens, at);
                at += 1;
                while at < end - 1 {
                    let before = at;
                    at = parse_use_tree(tokens, at, &path, out);
                    // Skip `as name` and anything else up to the next comma.
                    while at < end - 1 && !tokens[at].is(',') {
                        at += 1;
                    }
                    at = (at + 1).max(before + 1);
                }
                return end;
            }
            _ => break,
        }
        at += 1;
        if !tokens.get(at).is_some_and(Token::is_colons) {
            break;
        }
        at += 1;
    }
    out.push((path, start));
    at.max(start + 1)
}

fn resolve(path: Vec<String>, place: &[String]) -> Vec<String> {
    let first = path.first().map_or("", String::as_str);
    let (mut base, skip) = match first {
        "quorate" => (vec!["crate".to_owned()], 1),
        "self" | "super" => {
            let ups = path.iter().take_while(|s| *s == "super").count();
            let selfs = usize::from(first == "self");
            let keep = place.len().saturating_sub(ups);
            let mut base = vec!["crate".to_owned()];
            base.extend(place[..keep].iter().cloned());
            (base, ups + selfs)
        }
        _ => (Vec::new(), 0),
    };
    base.extend(path.into_iter().skip(skip));
    base
}

// -- Checking --------------------------------------------------------------------------------------------------------

/// Returns a file's module path: `quorum/get.rs` -> quorum, get; `kv/mod.rs` -> kv; `lib.rs` and `main.rs` -> empty.
fn module_of(file: &str) -> Vec<String> {
    let mut parts: Vec<String> = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if matches!(parts.last().map(String::as_str), Some("mod" | "lib" | "main")) {
        parts.pop();
    }
    parts
}

fn layer_of(file: &str) -> String {
    module_of(file).into_iter().next().unwrap_or_else(|| file.trim_end_matches(".rs").to_owned())
}

fn has_prefix<S: AsRef<str>>(path: &[String], prefix: &[S]) -> bool {
    path.len() >= prefix.len() && path.iter().zip(prefix).all(|(a, b)| a == b.as_ref())
}

/// Returns one message, with location and reason, per layering violation in a file.
fn violations(file: &str, source: &str, whole_file_is_test: bool) -> Vec<String> {
    let tokens = tokens(source);
    let mut under_test = test_code(&tokens).0;
    if whole_file_is_test {
        under_test.fill(true);
    }
    let (layer, known) = (layer_of(file), layers());
    let (allowed, pure) = (allowed(&layer), PURE.contains(&layer.as_str()));
    let mut problems = Vec::new();
    for PathUse { path, line, test } in paths(&tokens, &under_test, &module_of(file)) {
        let mut report = |reason: String| problems.push(format!("src/{file}:{line}: {}: {reason}", path.join("::")));
        if path[0] == ROCKS.0 && path.len() > 1 && !file.starts_with(ROCKS.1) {
            report(format!("only {} may use rocksdb", ROCKS.1));
        }
        if pure && path.iter().any(|name| CLOCKS.contains(&name.as_str())) {
            report("a pure module must not read the clock; take `now` as an argument".to_owned());
        }
        let impure = if test { IMPURE_IN_TESTS } else { IMPURE };
        if pure && path.len() > 1 && impure.iter().any(|prefix| has_prefix(&path, prefix)) {
            report(format!("{layer} is pure: no runtime, socket, disk or randomness"));
        }
        // `lib.rs` and the `compat.rs` files only re-export, from any layer.
        if test || file == "lib.rs" || Path::new(file).ends_with("compat.rs") {
            continue;
        }
        for (prefix, owners, reason) in RESERVED {
            if has_prefix(&path, prefix) && path.len() > 1 && !owners.iter().any(|owners| file.starts_with(owners)) {
                report((*reason).to_owned());
            }
        }
        if path[0] == "crate" && path.len() > 1 && path[1] != layer {
            if !known.contains(path[1].as_str()) {
                report("not a top-level module; import it from the module that defines it".to_owned());
            } else if !allowed.contains(path[1].as_str()) {
                report(format!("{layer} may not import {}, which is not in a lower layer", path[1]));
            }
        }
    }
    problems
}

/// Reads all Rust files in `src/`, keyed by relative path.
fn sources() -> BTreeMap<String, String> {
    fn walk(dir: &Path, below: &str, out: &mut BTreeMap<String, String>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = format!("{below}{}", path.file_name().unwrap().to_str().unwrap());
            if path.is_dir() {
                walk(&path, &format!("{name}/"), out);
            } else if name.ends_with(".rs") {
                out.insert(name, fs::read_to_string(&path).unwrap());
            }
        }
    }
    let mut out = BTreeMap::new();
    walk(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "", &mut out);
    out
}

/// Returns the files of `#[cfg(test)]` modules and their submodules.
fn test_files(sources: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut roots = Vec::new();
    for (file, source) in sources {
        let place = module_of(file);
        for name in test_code(&tokens(source)).1 {
            roots.push(place.iter().cloned().chain([name]).collect::<Vec<_>>());
        }
    }
    sources.keys().filter(|file| roots.iter().any(|root| has_prefix(&module_of(file), root))).cloned().collect()
}

#[test]
fn modules_import_only_lower_layers() {
    let sources = sources();
    let tests = test_files(&sources);
    let problems: Vec<String> =
        sources.iter().flat_map(|(file, text)| violations(file, text, tests.contains(file))).collect();
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn layer_tables_match_the_top_level_modules() {
    let lib = &sources()["lib.rs"];
    let tokens = tokens(lib);
    let mods = tokens.windows(2).filter(|w| w[0].ident() == Some("mod")).filter_map(|w| w[1].ident());
    // These modules only re-export items.
    let mods = mods.filter(|name| {
        !["changes", "compat", "collect", "errors", "listing", "options", "transactions"].contains(name)
    });
    assert_eq!(mods.collect::<BTreeSet<_>>(), layers());
}

#[test]
fn layers_are_acyclic_and_pure_modules_import_only_base_types() {
    fn reach(layer: &str, seen: &mut Vec<String>) {
        assert!(!seen.iter().any(|r| r == layer), "a cycle: {seen:?} -> {layer}");
        seen.push(layer.to_owned());
        allowed(layer).iter().for_each(|next| reach(next, seen));
        seen.pop();
    }
    // Walk only the modules below the shell, which keeps the recursion shallow.
    for layer in ALLOWED_IMPORTS.iter().map(|(name, _)| *name).filter(|name| *name != "client") {
        reach(layer, &mut Vec::new());
    }
    for (index, layer) in SHELL.iter().enumerate() {
        assert!(SHELL[index..].iter().all(|above| !allowed(layer).contains(above)), "{layer}");
    }
    for layer in PURE {
        let is_base = |below| {
            matches!(
                (*layer, below),
                (_, "types" | "causality") | ("redis_core", "tree") | ("atomic" | "transaction", "tree" | "redis_core")
            )
        };
        assert!(allowed(layer).into_iter().all(is_base), "{layer}");
    }
}

// -- The checker is checked ------------------------------------------------------------------------------------------

/// Counts the layering violations in one file.
fn violation_count(file: &str, source: &str) -> usize {
    violations(file, source, false).len()
}

#[test]
fn layering_violations_are_detected() {
    let planted = [
        // Upward imports, in every syntax.
        ("quorum/get.rs", "use crate::replica::Replica;"),
        ("quorum/get.rs", "use crate::{types::Stamp, replica::{Replica, Shard}};"),
        ("quorum/get.rs", "pub use super::super::kv::Error as E;"),
        ("quorum/get.rs", "fn f() { let x = crate::kv::Outcome::Applied; }"),
        ("quorum/get.rs", "fn f(x: &'static crate::node::Node) {}"),
        ("quorum/get.rs", "mod inner { use super::super::super::peers::Link; }"),
        ("causality/mint.rs", "use crate::quorum::Level;"),
        ("types/id.rs", "use crate::causality::Dot;"),
        ("redis_core/slot.rs", "use crate::atomic::Entry;"),
        // Imports between pure modules of the same layer.
        ("ring/plan.rs", "use crate::quorum::Level;"),
        ("merkle/mod.rs", "use crate::membership::View;"),
        ("pacing/mod.rs", "use crate::causality::Dot;"),
        // Upward imports in and around the shell.
        ("replica/mod.rs", "use crate::peers::Peers;"),
        ("peers/mod.rs", "use crate::coordinator::Put;"),
        ("cluster/mod.rs", "use crate::repair::Hints;"),
        ("coordinator/mod.rs", "use crate::node::Node;"),
        ("feed/page.rs", "use crate::node::Node;"),
        ("inspect/reports.rs", "use crate::node::Node;"),
        ("http/mod.rs", "use crate::node::Node;"),
        ("listener/access.rs", "use crate::http::Api;"),
        ("listener/accept.rs", "use crate::node::Node;"),
        ("storage/mod.rs", "use crate::transport::Hello;"),
        ("kv/mod.rs", "use crate::coordinator::Get;"),
        ("client/mod.rs", "use crate::node::Node;"),
        ("client/mod.rs", "use crate::storage::Storage;"),
        ("http/kv.rs", "use crate::cli::Args;"),
        ("sim/mod.rs", "use crate::http::serve;"),
        // Glob imports and unknown modules hide the real dependency.
        ("kv/mod.rs", "use crate::*;"),
        ("kv/mod.rs", "use crate::elsewhere::Thing;"),
        // Impure.
        ("ring/plan.rs", "use std::time::Instant;"),
        ("ring/plan.rs", "use std::time; fn f() { time::SystemTime::now(); }"),
        ("ring/plan.rs", "use std::{collections::BTreeMap, net::SocketAddr};"),
        ("ring/plan.rs", "fn f() { std::fs::read(\"x\"); }"),
        ("ring/plan.rs", "use rand::RngExt;"),
        ("quorum/get.rs", "async fn f() { tokio::task::yield_now().await }"),
        ("quorum/get.rs", "fn f() -> ::tokio::task::JoinHandle<()> {}"),
        ("paxos/mod.rs", "#[cfg(not(test))] use tokio::sync::Mutex;"),
        ("paxos/mod.rs", "#[cfg(any(test, feature = \"sim\"))] use tokio::sync::Mutex;"),
        ("paxos/mod.rs", "#[cfg(test)] mod tests { use std::time::Instant; }"),
        ("paxos/mod.rs", "#[cfg(test)] use proptest::prelude::*; use rand::Rng;"),
        // Reserved.
        ("storage/memory.rs", "use rocksdb::DB;"),
        ("replica/mod.rs", "#[cfg(test)] mod tests { use rocksdb::DB; }"),
        ("ring/token.rs", "use murmur3::murmur3_x64_128;"),
        ("coordinator/get.rs", "async fn f() { tokio::time::sleep(d).await }"),
        ("transport/tcp.rs", "use tokio::{net::TcpStream, time::timeout};"),
        ("replica/mod.rs", "use crate::storage::memory::Memory;"),
        ("node/workers.rs", "use crate::transport::tcp::Tcp;"),
        ("http/admin.rs", "use crate::storage::rocks::Rocks;"),
    ];
    for (file, source) in planted {
        assert!(violation_count(file, source) > 0, "not caught: {file}: {source}");
    }
}

#[test]
fn allowed_imports_pass() {
    let good = [
        ("quorum/get.rs", "use crate::causality::{Dot, Object};\nuse super::tally::Tally;\nuse std::time::Duration;"),
        (
            "quorum/get.rs",
            "// use crate::replica::Replica;\n/* crate::kv /* nested */ tokio::spawn */\nconst X: &str = \"tokio::time\";",
        ),
        ("quorum/get.rs", "const X: &str = r#\"a \" crate::kv::X\"#; const C: char = '\"'; use crate::types::Key;"),
        (
            "quorum/get.rs",
            "fn f<'a>(x: &'a str) -> char { '\\'' } pub(crate) struct S; pub(in crate::quorum) struct T;",
        ),
        ("quorum/get.rs", "#[cfg(test)]\nmod tests { use crate::kv::Error; use rand::Rng; use super::super::tally; }"),
        ("quorum/get.rs", "#[cfg(test)] use crate::kv::{A, B};\nuse crate::types::Key;"),
        ("types/key.rs", "use murmur3::murmur3_x64_128;"),
        ("env.rs", "fn f() { tokio::time::sleep(d); std::time::Instant::now(); } use rand::Rng;"),
        ("storage/rocks.rs", "use rocksdb::DB; use super::{Batch, Storage}; use crate::metrics::Metrics;"),
        ("storage/mod.rs", "#[cfg(feature = \"rocksdb\")]\npub mod rocks;"),
        ("replica/mod.rs", "use crate::{causality, kv::Error, storage::{Batch, Storage}};"),
        ("node/builder.rs", "use crate::storage::{memory::Memory, rocks::Rocks}; use crate::coordinator::Put;"),
        ("client/mod.rs", "use crate::kv::Kv; use crate::types::Key; use tokio::time::sleep;"),
        ("main.rs", "use quorate::cli; fn main() { quorate::cli::run() }"),
        ("kv/compat.rs", "pub use crate::node::Node as OldName;"),
        ("cli/dev.rs", "use crate::{client, http, node, sim};"),
    ];
    for (file, source) in good {
        assert_eq!(violations(file, source, false), Vec::<String>::new(), "{file}");
    }
}

#[test]
fn violations_report_their_line_number() {
    let source = "//! Doc\n\nuse crate::types::Key;\nuse crate::{\n    causality::Dot,\n    kv::Error,\n};\n";
    let problems = violations("ring/mod.rs", source, false);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].starts_with("src/ring/mod.rs:6: crate::kv::Error"), "{problems:?}");
}

#[test]
fn test_modules_in_files_of_their_own_are_test_code() {
    let mut sources = BTreeMap::new();
    sources.insert("ring/mod.rs".to_owned(), "#[cfg(test)]\nmod laws;\nmod plan;".to_owned());
    sources.insert("ring/laws.rs".to_owned(), "use crate::kv::Error;".to_owned());
    sources.insert("ring/plan.rs".to_owned(), "use crate::kv::Error;".to_owned());
    assert_eq!(test_files(&sources), BTreeSet::from(["ring/laws.rs".to_owned()]));
}
