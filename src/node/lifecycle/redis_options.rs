//! Node settings for the Redis listener.

use std::time::Duration;

use crate::protocol::types::Bucket;

/// Number of databases unless a higher one is named, as in Redis.
const DEFAULT_DATABASES: usize = 16;
const MAX_DATABASES: usize = 1024;
const MAX_TIMEOUT: Duration = Duration::from_secs(600);

/// A node's settings for the Redis listener.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RedisOptions {
    /// The `host:port` to listen on (`node.redis_listen`). Without it, the listener stays closed.
    pub listen: Option<String>,
    /// Databases whose bucket is not `redisN`, each as `N=BUCKET` (`node.redis.databases`).
    pub databases: Vec<String>,
    /// Whether to refuse a write across keys that would not be atomic (`node.redis.refuse_cross_key`).
    pub refuse_cross_key: bool,
    /// Whether a request that cannot be atomic runs in parts, even in a bucket that has transactions. Setting
    /// `node.redis.refuse_cross_key` to `false` turns this on. It has no effect beside [`Self::refuse_cross_key`].
    pub split_transactions: bool,
    /// Whether a pipeline's commands on different keys may take effect in any order (`node.redis.unordered_pipelines`).
    pub unordered_pipelines: bool,
    /// Whether the element of a `BLPOP` or `BRPOP` returns to its list if the connection ends before its next command
    /// (`node.redis.redeliver_pops`).
    pub redeliver_pops: bool,
    /// Time for which a command waits for slow or missing replicas (`node.redis.timeout`).
    pub timeout: Duration,
    /// Whether a command that the cluster cannot serve gets `TRYAGAIN` (`node.redis.error_replies`). Otherwise its
    /// connection is closed, unless a resend could apply a write twice.
    pub error_replies: bool,
}

impl Default for RedisOptions {
    fn default() -> Self {
        Self {
            listen: None,
            databases: Vec::new(),
            refuse_cross_key: false,
            split_transactions: false,
            unordered_pipelines: false,
            redeliver_pops: false,
            timeout: Duration::from_secs(30),
            error_replies: false,
        }
    }
}

/// Error for an entry of [`RedisOptions::databases`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidDatabase {
    #[error("must be N=BUCKET with N below {MAX_DATABASES}, such as 0=sessions, got {0:?}")]
    Syntax(String),
    #[error("names database {0} twice")]
    Repeated(usize),
    #[error(transparent)]
    Bucket(#[from] crate::protocol::types::InvalidBucket),
}

impl RedisOptions {
    /// Returns an invalid setting, and its problem.
    pub(crate) fn problem(&self) -> Option<(&'static str, String)> {
        if self.timeout.is_zero() || self.timeout > MAX_TIMEOUT {
            return Some(("node.redis.timeout", format!("must be above 0 and at most {}s", MAX_TIMEOUT.as_secs())));
        }
        self.buckets().err().map(|error| ("node.redis.databases", error.to_string()))
    }

    /// Returns the bucket of each database.
    pub(crate) fn buckets(&self) -> Result<Vec<Bucket>, InvalidDatabase> {
        let mut named = vec![None; DEFAULT_DATABASES];
        for entry in &self.databases {
            let parsed = entry.split_once('=').and_then(|(number, name)| Some((number.trim().parse().ok()?, name)));
            let (number, name): (usize, _) = parsed
                .filter(|(number, _)| *number < MAX_DATABASES)
                .ok_or_else(|| InvalidDatabase::Syntax(entry.clone()))?;
            named.resize(named.len().max(number + 1), None);
            if named[number].replace(name.trim()).is_some() {
                return Err(InvalidDatabase::Repeated(number));
            }
        }
        let bucket = |(number, name): (usize, Option<&str>)| Bucket::new(name.unwrap_or(&format!("redis{number}")));
        Ok(named.into_iter().enumerate().map(bucket).collect::<Result<_, _>>()?)
    }
}
