//! The node's script cache. A script on one key travels to that key's proposer as source, so only this node needs it.

use bytes::Bytes;
use quick_cache::Weighter;

use super::failure::Failure;
use super::session::{Call, keyword};
use crate::env::compute::compute;
use crate::redis_core::{Reply, check_script, sha1_hex};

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
    fn get(&self, sha1: &[u8]) -> Option<Bytes> {
        self.0.get(&std::str::from_utf8(sha1).ok()?.to_ascii_lowercase())
    }

    /// Caches a script if it compiles. Returns its hash, or else the compiler's error.
    async fn load(&self, source: &Bytes) -> Result<Reply, Failure> {
        if source.len() > MAX_SCRIPT_BYTES {
            return Err(Failure::Refused(format!("a script can have at most {MAX_SCRIPT_BYTES} bytes")));
        }
        let sha1 = sha1_hex(source);
        if self.0.get(&sha1).is_none() {
            if let Err(error) = compute(true, || check_script(source)).await {
                return Ok(error);
            }
            self.0.insert(sha1.clone(), source.clone());
        }
        Ok(Reply::bulk(sha1))
    }

    /// Turns an `EVALSHA` into the `EVAL` of its script, and caches the script of an `EVAL`.
    pub(super) async fn resolve(&self, Call { command, mut args }: Call) -> Result<Call, Failure> {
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
    pub(super) async fn command(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        match (keyword(&args[0]).as_str(), &args[1..]) {
            ("load", [source]) => self.load(source).await,
            ("exists", hashes @ [_, ..]) => {
                Ok(Reply::Array(hashes.iter().map(|sha1| Reply::flag(self.get(sha1).is_some())).collect()))
            }
            ("flush", [mode]) if !matches!(keyword(mode).as_str(), "sync" | "async") => {
                Err(Failure::invalid("SCRIPT FLUSH only support SYNC|ASYNC option"))
            }
            ("flush", [] | [_]) => {
                self.0.clear();
                Ok(Reply::OK)
            }
            _ => Err(Failure::subcommand("script", "LOAD, EXISTS and FLUSH")),
        }
    }
}
