//! `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`, which list keys in byte order.
//!
//! A position is a key, but a cursor must be an integer, so it is a hash of that key. The node that issued a cursor
//! remembers the key. Any other node finds it by listing from the start. If the key is gone, the scan starts again,
//! which `SCAN` allows because it may return a key more than once.

use bytes::Bytes;
use futures_util::TryFutureExt;

use super::database::Database;
use super::failure::Failure;
use super::pipeline::MAX_IN_FLIGHT;
use super::session::keyword;
use crate::datatypes::redis::{CommandError, Reply, glob_matches, parse_integer};
use crate::kv::keyspace::{KeyRange, Keys, Keyspace};
use crate::kv::{MAX_PAGE_KEYS, MAX_PREFIX_BYTES};
use crate::platform::env::compute::compute;

/// Minimum number of keys that a `SCAN` examines, because every page queries several nodes.
const MIN_STORE_PAGE: usize = 100;
/// The same for a cache, whose nodes visit all their entries for a page.
const MIN_CACHE_PAGE: usize = 1000;
/// Maximum length of a pattern. Matching can take time proportional to it, for each byte of each key.
const MAX_PATTERN_BYTES: usize = 2 * MAX_PREFIX_BYTES;
const MAX_CURSORS: usize = 4096;
/// Number of keys among which `RANDOMKEY` chooses.
const RANDOM_PAGE: usize = 1000;

/// The positions of the cursors that this node issued most recently.
pub(super) struct Cursors(quick_cache::sync::Cache<u64, Bytes>);

impl Default for Cursors {
    fn default() -> Self {
        Self(quick_cache::sync::Cache::new(MAX_CURSORS))
    }
}

/// Hashes a key to a positive number that JavaScript can represent.
fn cursor_of(key: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(key).as_bytes();
    (u64::from_le_bytes([a, b, c, d, e, f, g, h]) >> 11).max(1)
}

/// Returns the range of all keys that start with the literal beginning of a pattern.
fn range_of(pattern: &Bytes) -> Result<KeyRange, Failure> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Failure::Refused(format!("a pattern can have at most {MAX_PATTERN_BYTES} bytes")));
    }
    let literal = pattern.iter().take(MAX_PREFIX_BYTES).take_while(|byte| !b"*?[\\".contains(byte)).count();
    Ok(KeyRange { prefix: pattern.slice(..literal), after: Bytes::new(), limit: MAX_PAGE_KEYS })
}

async fn matching(pattern: &[u8], mut keys: Vec<Bytes>) -> Vec<Bytes> {
    let comparisons = pattern.len() * keys.iter().map(Bytes::len).sum::<usize>();
    compute(comparisons > 1 << 20, || keys.retain(|key| glob_matches(pattern, key))).await;
    keys
}

impl Database<'_> {
    pub(super) async fn page(&self, range: &KeyRange) -> Result<Keys, Failure> {
        self.retry(|_| {
            self.server.node.keys(self.bucket, range, self.server.bucket_timeout()).map_err(Failure::of_read)
        })
        .await
    }

    /// Visits the keys in a range until `stop` returns true. Returns the key at which it did.
    async fn visit(&self, mut range: KeyRange, mut stop: impl FnMut(&Bytes) -> bool) -> Result<Option<Bytes>, Failure> {
        loop {
            let Keys { keys, resume_after } = self.page(&range).await?;
            match (keys.into_iter().find(&mut stop), resume_after) {
                (None, Some(after)) => range.after = after,
                (found, _) => return Ok(found),
            }
        }
    }

    pub(super) async fn dbsize(&self) -> Result<Reply, Failure> {
        let mut count = 0;
        let counter = |_: &Bytes| {
            count += 1;
            false
        };
        self.visit(range_of(&Bytes::new())?, counter).await?;
        Ok(Reply::count(count))
    }

    pub(super) async fn keys(&self, pattern: &Bytes) -> Result<Reply, Failure> {
        self.keys_matching(pattern, usize::MAX).await.map(Reply::bulks)
    }

    /// Returns the keys that match a pattern. It stops listing once it has `enough`.
    pub(super) async fn keys_matching(&self, pattern: &Bytes, enough: usize) -> Result<Vec<Bytes>, Failure> {
        let mut keys = Vec::new();
        let mut range = range_of(pattern)?;
        loop {
            let page = self.page(&range).await?;
            let matching = matching(pattern, page.keys).await;
            self.held
                .reserve(matching.iter().map(|key| key.len() + size_of::<Reply>()).sum(), self.server.timeout)
                .await?;
            // A listed key may keep its whole record in memory.
            keys.extend(matching.iter().map(|key| Bytes::copy_from_slice(key)));
            match page.resume_after {
                Some(after) if keys.len() < enough => range.after = after,
                _ => return Ok(keys),
            }
        }
    }

    /// Chooses a key from the first page. If there are more, it lists again from a random variation of that key.
    pub(super) async fn random_key(&self) -> Result<Reply, Failure> {
        let below = |bound: usize| self.server.env.entropy.below(bound.max(1) as u64) as usize;
        let mut range = KeyRange { limit: RANDOM_PAGE, ..range_of(&Bytes::new())? };
        let first = loop {
            match self.page(&range).await? {
                Keys { keys, resume_after: Some(after) } if keys.is_empty() => range.after = after,
                page => break page,
            }
        };
        let Some(key) = first.keys.get(below(first.keys.len())) else { return Ok(Reply::Null) };
        if first.resume_after.is_none() {
            return Ok(Reply::Bulk(key.clone()));
        }
        let (kept, byte) = key.split_at(below(key.len()));
        range.after = [kept, &[byte[0].saturating_add(below(16) as u8)]].concat().into();
        let later = self.page(&range).await?.keys;
        Ok(Reply::Bulk(later.get(below(later.len())).unwrap_or(key).clone()))
    }

    pub(super) async fn scan(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        let ScanArgs { cursor, pattern, count, value_type } = ScanArgs::parse(args)?;
        let mut range = range_of(&pattern)?;
        range.after = match self.server.cursors.0.get(&cursor) {
            Some(after) => after,
            None if cursor == 0 => Bytes::new(),
            None => self.visit(range.clone(), |key| cursor_of(key) == cursor).await?.unwrap_or_default(),
        };
        range.limit = count.clamp(if self.kind.is_cache() { MIN_CACHE_PAGE } else { MIN_STORE_PAGE }, MAX_PAGE_KEYS);
        // A cursor must name a listed key for other nodes to find it, so empty pages are skipped.
        let (mut keys, has_more) = loop {
            match self.page(&range).await? {
                Keys { keys, resume_after: Some(after) } if keys.is_empty() => range.after = after,
                Keys { keys, resume_after } => break (keys, resume_after.is_some()),
            }
        };
        let mut next = 0;
        if has_more && let Some(last) = keys.last() {
            next = cursor_of(last);
            self.server.cursors.0.insert(next, Bytes::copy_from_slice(last));
        }

        keys = matching(&pattern, keys).await;
        self.held.reserve(keys.iter().map(Bytes::len).sum(), self.server.timeout).await?;
        if let Some(name) = value_type {
            keys = self.keys_of_type(&keys, &name).await?;
        }
        Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::bulks(keys)]))
    }

    async fn keys_of_type(&self, keys: &[Bytes], name: &str) -> Result<Vec<Bytes>, Failure> {
        let mut matching = Vec::new();
        for keys in keys.chunks(MAX_IN_FLIGHT) {
            for (key, found) in keys.iter().zip(self.types_of(keys).await?) {
                matching.extend(found.filter(|kind| kind.name() == name).map(|_| key.clone()));
            }
        }
        Ok(matching)
    }
}

struct ScanArgs {
    cursor: u64,
    pattern: Bytes,
    count: usize,
    value_type: Option<String>,
}

impl ScanArgs {
    fn parse(args: &[Bytes]) -> Result<Self, Failure> {
        let cursor = std::str::from_utf8(&args[0]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or(Failure::invalid("invalid cursor"))?;
        let mut parsed = Self { cursor, pattern: "*".into(), count: 0, value_type: None };
        for option in args[1..].chunks(2) {
            let [name, value] = option else { return Err(Failure::SYNTAX) };
            match keyword(name).as_str() {
                "match" => parsed.pattern = value.clone(),
                "type" => parsed.value_type = Some(keyword(value)),
                "count" => match parse_integer(value).ok_or(CommandError::NotAnInteger)? {
                    count @ 1.. => parsed.count = usize::try_from(count).unwrap_or(usize::MAX),
                    _ => return Err(Failure::SYNTAX),
                },
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(parsed)
    }
}
