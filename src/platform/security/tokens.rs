//! Bearer tokens and their rights. The token file has one line per token, and `#` starts a comment:
//!
//! ```text
//! shop blake3:9f2c... read:carts read:eu.* write:carts max_rate=500 expires=2030-01-31T12:00:00Z
//! ```
//!
//! An unknown word makes the file invalid, so a release that cannot enforce a restriction never accepts the token.
//!
//! Secrets are 256 random bits, so a fast, unsalted hash protects them, and a lookup's timing reveals nothing useful.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU64;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;

use super::expiry::Expiry;
use super::file::{self, FileError};
use crate::protocol::types::{Bucket, Wall};

/// Start of every generated secret, which lets secret scanners recognise it.
pub(crate) const SECRET_PREFIX: &str = "qrt_";
const HASH_PREFIX: &str = "blake3:";
const RATE: &str = "max_rate";
const EXPIRES: &str = "expires";
/// Maximum number of tokens whose expiry a node reports in its log and metrics.
const MAX_REPORTED_EXPIRIES: usize = 100;
const MAX_NAME_BYTES: usize = 64;

/// A right on a bucket. No right implies another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Right {
    Read,
    Write,
    Manage,
}

impl Right {
    pub(crate) const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Manage];

    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Manage => "manage",
        }
    }
}

/// A bucket name, or a prefix followed by `*`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct BucketPattern(String);

impl BucketPattern {
    fn matches(&self, bucket: &str) -> bool {
        self.0.strip_suffix('*').map_or(self.0 == bucket, |prefix| bucket.starts_with(prefix))
    }
}

impl FromStr for BucketPattern {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let valid = text == "*" || Bucket::new(text.strip_suffix('*').unwrap_or(text)).is_ok();
        if valid { Ok(Self(text.to_owned())) } else { Err(TokenError::Pattern) }
    }
}

/// One permission of a token.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Grant {
    Buckets(Right, BucketPattern),
    /// Read-only use of the admin API, including metrics.
    Monitor,
    /// Full use of the admin API.
    Admin,
}

impl FromStr for Grant {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        match text.split_once(':') {
            Some((name, pattern)) => {
                let right = Right::ALL.into_iter().find(|right| name.eq_ignore_ascii_case(right.as_str()));
                Ok(Self::Buckets(right.ok_or(TokenError::Right)?, pattern.parse()?))
            }
            None if text.eq_ignore_ascii_case("monitor") => Ok(Self::Monitor),
            None if text.eq_ignore_ascii_case("admin") => Ok(Self::Admin),
            None => Err(TokenError::Right),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Buckets(right, pattern) => write!(f, "{}:{}", right.as_str(), pattern.0),
            Self::Monitor => f.write_str("monitor"),
            Self::Admin => f.write_str("admin"),
        }
    }
}

/// An invalid token definition. Messages never quote the input, which could be a secret pasted by mistake.
#[derive(PartialEq, Eq, Debug, Error)]
pub(crate) enum TokenError {
    #[error("a token name must be 1 to {MAX_NAME_BYTES} characters from A-Z a-z 0-9 . _ - @")]
    Name,
    #[error("expected NAME {HASH_PREFIX}HASH RIGHT...; this file holds hashes, written by `quorate token create`")]
    Hash,
    #[error("a right must be read:BUCKET, write:BUCKET, manage:BUCKET, monitor or admin")]
    Right,
    #[error("expected a bucket name, a prefix such as eu.*, or * for all buckets")]
    Pattern,
    #[error("expected one {RATE}=NUMBER, with at least 1 request per second")]
    Rate,
    #[error("expected one {EXPIRES}=TIME in UTC, such as {EXPIRES}=2030-01-31T12:00:00Z")]
    Expiry,
    #[error("an earlier line has the same name or hash")]
    Duplicate,
}

/// An invalid line of the token file.
#[derive(PartialEq, Eq, Debug, Error)]
#[error("line {0}: {1}")]
pub(crate) struct LineError(usize, TokenError);

/// A named token. It displays as its line in the token file.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    pub(crate) name: String,
    hash: blake3::Hash,
    pub(crate) grants: BTreeSet<Grant>,
    /// Maximum requests per second, over all nodes.
    pub(crate) max_rate: Option<NonZeroU64>,
    pub(crate) expiry: Option<Expiry>,
}

impl Token {
    pub(crate) fn new(name: &str, hash: blake3::Hash, grants: BTreeSet<Grant>) -> Result<Self, TokenError> {
        let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c));
        if !plain || !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            return Err(TokenError::Name);
        }
        Ok(Self { name: name.to_owned(), hash, grants, max_rate: None, expiry: None })
    }

    pub(crate) fn with_max_rate(self, max_rate: Option<NonZeroU64>) -> Self {
        Self { max_rate, ..self }
    }

    pub(crate) fn with_expiry(self, expiry: Option<Expiry>) -> Self {
        Self { expiry, ..self }
    }

    /// Parses a line of the token file. Returns `None` for a blank line or a comment.
    fn parse(line: &str) -> Result<Option<Self>, TokenError> {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(name) = words.next() else { return Ok(None) };
        let hash = words.next().and_then(|word| word.strip_prefix(HASH_PREFIX)?.parse().ok());
        let hash = hash.ok_or(TokenError::Hash)?;
        let mut words: Vec<&str> = words.collect();
        let max_rate = take_option(&mut words, RATE, |rate| rate.parse().ok(), TokenError::Rate)?;
        let expiry = take_option(&mut words, EXPIRES, Expiry::parse, TokenError::Expiry)?;
        let grants = words.into_iter().map(str::parse).collect::<Result<_, _>>()?;
        Ok(Some(Self::new(name, hash, grants)?.with_max_rate(max_rate).with_expiry(expiry)))
    }

    pub(crate) fn allows(&self, right: Right, bucket: &str) -> bool {
        let covers =
            |grant: &Grant| matches!(grant, Grant::Buckets(granted, on) if *granted == right && on.matches(bucket));
        self.grants.iter().any(covers)
    }
}

/// Removes the word `NAME=VALUE` and parses its value. Fails with `error` if it is malformed or repeated.
fn take_option<T>(
    words: &mut Vec<&str>,
    name: &str,
    parse: impl Fn(&str) -> Option<T>,
    error: TokenError,
) -> Result<Option<T>, TokenError> {
    let has_name = |word: &mut &str| word.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name));
    match words.extract_if(.., has_name).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [word] => word[name.len()..].strip_prefix('=').and_then(parse).map(Some).ok_or(error),
        _ => Err(error),
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {HASH_PREFIX}{}", self.name, self.hash)?;
        self.grants.iter().try_for_each(|grant| write!(f, " {grant}"))?;
        self.max_rate.iter().try_for_each(|rate| write!(f, " {RATE}={rate}"))?;
        self.expiry.iter().try_for_each(|expiry| write!(f, " {EXPIRES}={expiry}"))
    }
}

/// The reason why a secret is not accepted.
#[derive(Debug, Error)]
pub(crate) enum InvalidToken {
    #[error("the token is missing, wrong or revoked")]
    Unknown,
    #[error("token {name} expired at {expiry}")]
    Expired { name: String, expiry: Expiry },
}

/// The contents of a token file, indexed by hash.
#[derive(Debug, Default)]
pub(crate) struct Tokens(BTreeMap<[u8; 32], Arc<Token>>);

impl Tokens {
    pub(crate) fn load(path: &Path) -> Result<Self, FileError> {
        Self::parse(&file::read(path)?).map_err(|error| FileError::new(path, error))
    }

    pub(crate) fn parse(text: &str) -> Result<Self, LineError> {
        let mut tokens = BTreeMap::new();
        let mut names = BTreeSet::new();
        for (number, line) in (1..).zip(text.lines()) {
            let Some(token) = Token::parse(line).map_err(|error| LineError(number, error))? else { continue };
            if !names.insert(token.name.clone()) || tokens.insert(*token.hash.as_bytes(), Arc::new(token)).is_some() {
                return Err(LineError(number, TokenError::Duplicate));
            }
        }
        Ok(Self(tokens))
    }

    /// Returns the valid token that has this secret. It calls `now` only for a token with an expiry.
    pub(crate) fn find(&self, secret: Option<&[u8]>, now: impl FnOnce() -> Wall) -> Result<&Arc<Token>, InvalidToken> {
        let token =
            secret.and_then(|secret| self.0.get(blake3::hash(secret).as_bytes())).ok_or(InvalidToken::Unknown)?;
        match token.expiry.filter(|expiry| expiry.has_passed(now())) {
            Some(expiry) => Err(InvalidToken::Expired { name: token.name.clone(), expiry }),
            None => Ok(token),
        }
    }

    /// Returns the next expiries in order, each with its token's name.
    pub(crate) fn next_expiries(&self, now: Wall) -> impl Iterator<Item = (Expiry, &str)> {
        let all = self.iter().filter_map(|token| Some((token.expiry?, token.name.as_str())));
        let ahead: BTreeSet<_> = all.filter(|(expiry, _)| !expiry.has_passed(now)).collect();
        ahead.into_iter().take(MAX_REPORTED_EXPIRIES)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Token> {
        self.0.values().map(|token| &**token)
    }

    /// Returns a non-zero checksum that ignores order, spacing and comments.
    pub(crate) fn checksum(&self) -> u32 {
        let lines: Vec<String> = self.iter().map(Token::to_string).collect();
        crc32fast::hash(lines.join("\n").as_bytes()).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(name: &str, rights: &str) -> String {
        format!("{name} blake3:{} {rights}\n", blake3::hash(name.as_bytes()))
    }

    #[test]
    fn rights_apply_to_exact_names_and_prefixes() {
        let tokens = Tokens::parse(&line("shop", "read:carts write:eu.* # manage:*")).unwrap();
        let rights =
            |bucket| Right::ALL.map(|right| tokens.find(Some(b"shop"), Wall::default).unwrap().allows(right, bucket));
        assert_eq!(rights("carts"), [true, false, false]);
        assert_eq!(rights("eu.carts"), [false, true, false]);
        assert_eq!(["carts2", "Carts", "eu"].map(rights), [[false; 3]; 3]);
        assert!(tokens.find(Some(b"other"), Wall::default).is_err());
    }

    #[test]
    fn invalid_lines_are_reported_by_number() {
        for (second, error) in [
            ("qrt_secret".to_owned(), TokenError::Hash),
            (line("b", "reed:x"), TokenError::Right),
            (line("b", "read:"), TokenError::Pattern),
            (line("b", "read:*x"), TokenError::Pattern),
            (line("b", "admin max_rate=0"), TokenError::Rate),
            (line("b", "admin max_rate:5"), TokenError::Rate),
            (line("b", "max_rate=5 admin max_rate=6"), TokenError::Rate),
            (line("a", "monitor"), TokenError::Duplicate),
        ] {
            assert_eq!(Tokens::parse(&(line("a", "admin") + &second)).unwrap_err(), LineError(2, error));
        }
    }

    #[test]
    fn checksum_depends_on_rights_but_not_on_order() {
        let checksum = |lines: [String; 2]| Tokens::parse(&lines.concat()).unwrap().checksum();
        let original = checksum([line("a", "admin read:x"), line("b", "monitor")]);
        assert_eq!(original, checksum([line("b", "monitor"), line("a", "read:x  admin")]));
        assert_ne!(original, checksum([line("a", "admin read:x max_rate=5"), line("b", "monitor")]));
        assert_ne!(original, checksum([line("a", "admin read:y"), line("b", "monitor")]));
    }
}
