//! Finds the paths that Rust files use. It ignores comments and strings, and follows `use` trees, `super::` and fully
//! qualified paths, also inside macros.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

#[derive(Clone, PartialEq, Eq, Debug)]
enum Kind {
    Ident(String),
    /// The `::` separator, the only punctuation token longer than one character.
    Punct(&'static str),
    Other(char),
}

#[derive(Clone, Debug)]
pub(super) struct Token {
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
pub(super) fn tokens(source: &str) -> Vec<Token> {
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
pub(super) fn test_code(tokens: &[Token]) -> (Vec<bool>, Vec<String>) {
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
pub(super) struct PathUse {
    pub(super) path: Vec<String>,
    pub(super) line: usize,
    pub(super) test: bool,
}

/// Returns every path in a file. `module` is the file's module path, such as `["quorum", "get"]`.
pub(super) fn paths(tokens: &[Token], under_test: &[bool], module: &[String]) -> Vec<PathUse> {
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
            // The path in a visibility imports nothing.
            Kind::Ident(word) if word == "pub" && tokens.get(at + 1).is_some_and(|t| t.is('(')) => {
                let is_visibility = matches!(tokens[at + 2].ident(), Some("in" | "super"));
                at = if is_visibility { after_group(tokens, at + 1) } else { at + 1 };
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

/// Returns a file's module path: `quorum/get.rs` -> quorum, get; `kv/mod.rs` -> kv; `lib.rs` and `main.rs` -> empty.
pub(super) fn module_of(file: &str) -> Vec<String> {
    let mut parts: Vec<String> = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if matches!(parts.last().map(String::as_str), Some("mod" | "lib" | "main")) {
        parts.pop();
    }
    parts
}

pub(super) fn has_prefix<S: AsRef<str>>(path: &[String], prefix: &[S]) -> bool {
    path.len() >= prefix.len() && path.iter().zip(prefix).all(|(a, b)| a == b.as_ref())
}

/// Reads all Rust files in `src/`, keyed by relative path.
pub(super) fn sources() -> BTreeMap<String, String> {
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
pub(super) fn test_files(sources: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut roots = Vec::new();
    for (file, source) in sources {
        let place = module_of(file);
        for name in test_code(&tokens(source)).1 {
            roots.push(place.iter().cloned().chain([name]).collect::<Vec<_>>());
        }
    }
    sources.keys().filter(|file| roots.iter().any(|root| has_prefix(&module_of(file), root))).cloned().collect()
}
