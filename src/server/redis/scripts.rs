//! The node's script cache. A script on one key travels to that key's proposer as source, so only this node needs it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quick_cache::Weighter;

use super::failure::Failure;
use super::session::{Call, keyword};
use crate::datatypes::redis::{Reply, check_script, sha1_hex};
use crate::platform::env::compute::compute;

const CAPACITY_BYTES: u64 = 16 << 20;
const MAX_SCRIPT_BYTES: usize = 256 << 10;
/// Estimated memory of an entry, without its source.
const ENTRY_BYTES: u64 = 128;

/// Scripts by their SHA-1 in lower-case hex. A client that finds its script evicted sends it again.
pub(super) struct ScriptCache(quick_cache::sync::Cache<String, Bytes, BySize>);

#[derive(Clone)]
struct BySize;

impl Weighter<String, Bytes> for BySize {
    fn weight(&self, _: &String, source: &Bytes) -> u64 {
        ENTRY_BYTES + source.len() as u64
    }
}

impl Default for ScriptCache {
    fn default() -> Self {
        // So few expected entries give the cache few shards, each of which fits the largest script.
        Self(quick_cache::sync::Cache::with_weighter(256, CAPACITY_BYTES, BySize))
    }
}

impl ScriptCache {
    pub(super) const fn stage(&self) -> StagedScripts<'_> {
        StagedScripts { cache: self, is_flushed: false, loaded: BTreeMap::new() }
    }

    /// Runs [`StagedScripts::resolve`] outside a transaction.
    pub(super) async fn resolve(&self, call: Call) -> Result<Call, Failure> {
        let mut staged = self.stage();
        staged.resolve(call).await.inspect(|_| staged.commit())
    }

    /// Runs `SCRIPT` outside a transaction.
    pub(super) async fn command(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        let mut staged = self.stage();
        staged.command(args).await.inspect(|_| staged.commit())
    }
}

/// The cache with one request's changes, which an aborted transaction drops.
pub(super) struct StagedScripts<'a> {
    cache: &'a ScriptCache,
    is_flushed: bool,
    loaded: BTreeMap<String, Bytes>,
}

impl StagedScripts<'_> {
    pub(super) fn commit(self) {
        if self.is_flushed {
            self.cache.0.clear();
        }
        self.loaded.into_iter().for_each(|(sha1, source)| self.cache.0.insert(sha1, source));
    }

    fn get(&self, sha1: &[u8]) -> Option<Bytes> {
        let sha1 = std::str::from_utf8(sha1).ok()?.to_ascii_lowercase();
        match self.loaded.get(&sha1) {
            None if !self.is_flushed => self.cache.0.get(&sha1),
            loaded => loaded.cloned(),
        }
    }

    /// Caches a script if it compiles. Returns its hash, or else the compiler's error.
    async fn load(&mut self, source: &Bytes) -> Result<Reply, Failure> {
        if source.len() > MAX_SCRIPT_BYTES {
            return Err(Failure::Refused(format!("a script can have at most {MAX_SCRIPT_BYTES} bytes")));
        }
        let sha1 = sha1_hex(source);
        if self.get(sha1.as_bytes()).is_none() {
            if let Err(error) = compute(true, || check_script(source)).await {
                return Ok(error);
            }
            self.loaded.insert(sha1.clone(), source.clone());
        }
        Ok(Reply::bulk(sha1))
    }

    /// Turns an `EVALSHA` into the `EVAL` of its script, and caches the script of an `EVAL`.
    pub(super) async fn resolve(&mut self, Call { command, mut args }: Call) -> Result<Call, Failure> {
        let name = match command.name {
            "evalsha" => "eval",
            "evalsha_ro" => "eval_ro",
            // Running the script reports an error of the compiler.
            _ => return self.load(&args[1]).await.map(|_| Call { command, args }),
        };
        (args[0], args[1]) = (name.into(), self.get(&args[1]).ok_or(Failure::NoScript)?);
        Ok(Call::new(args)?)
    }

    /// Runs `SCRIPT`.
    pub(super) async fn command(&mut self, args: &[Bytes]) -> Result<Reply, Failure> {
        match (keyword(&args[0]).as_str(), &args[1..]) {
            ("load", [source]) => self.load(source).await,
            ("exists", hashes @ [_, ..]) => {
                Ok(Reply::Array(hashes.iter().map(|sha1| Reply::flag(self.get(sha1).is_some())).collect()))
            }
            ("flush", [mode]) if !matches!(keyword(mode).as_str(), "sync" | "async") => {
                Err(Failure::invalid("SCRIPT FLUSH only support SYNC|ASYNC option"))
            }
            ("flush", [] | [_]) => {
                self.is_flushed = true;
                self.loaded.clear();
                Ok(Reply::OK)
            }
            _ => Err(Failure::subcommand("script", "LOAD, EXISTS and FLUSH")),
        }
    }
}
