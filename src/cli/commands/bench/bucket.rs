//! Chooses the benchmark's bucket, and cleans it up.

use std::time::Duration;

use serde_json::json;

use super::args::BenchArgs;
use super::results::Op;
use crate::cli::support::output::{Failure, note};
use crate::cli::support::scratch_bucket::{self, down_nodes, owners};
use crate::client::Client;
use crate::kv::admin::BucketView;
use crate::platform::env::Env;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::Bucket;

/// A pessimistic preload rate and a margin, so that no key expires before the run ends.
const PRELOADED_KEYS_PER_SECOND: u64 = 100;
const TTL_MARGIN: Duration = Duration::from_secs(60);

pub(super) struct BenchBucket {
    pub(super) name: Bucket,
    pub(super) settings: BucketView,
    /// Set for a bucket without settings. Its keys must expire, and its writes need contexts to replace a value.
    pub(super) ttl: Option<Duration>,
}

impl BenchBucket {
    /// Opens `--bucket` or creates a bucket. Creation is a layout change, which would stay pending while a member is
    /// down, so the benchmark then uses a bucket without settings, if the cluster allows that.
    pub(super) async fn open(client: &Client, args: &BenchArgs, env: &Env) -> Result<Self, Failure> {
        if let Some(name) = &args.bucket {
            return Self::named(client, name).await?.require_repeatable_writes();
        }
        let unconfigured = Self::named(client, &format!("bench-{:016x}", env.entropy.u64())).await?;
        if !args.keep
            && let Some(down) = down_nodes(&owners(client, &unconfigured.name).await?).next()
            && client
                .bucket_details(&unconfigured.name, scratch_bucket::TIMEOUT)
                .await
                .is_ok_and(|it| !it.needs_creation)
        {
            note(&format!("note: {down} is down, so the run creates no bucket; its writes carry contexts and a TTL"));
            let preload = Duration::from_secs(args.keys / PRELOADED_KEYS_PER_SECOND);
            let ttl = (preload + TTL_MARGIN).saturating_add(args.warmup).saturating_add(args.duration);
            return Ok(Self { ttl: Some(ttl), ..unconfigured });
        }
        let (name, settings) = scratch_bucket::create(client, "bench", &json!({ "blind_writes": "overwrite" })).await?;
        Ok(Self { name, settings, ttl: None })
    }

    async fn named(client: &Client, name: &str) -> Result<Self, Failure> {
        let name = Bucket::new(name).map_err(|error| Failure::usage(error.to_string(), ""))?;
        let settings = client.bucket(&name, scratch_bucket::TIMEOUT).await;
        Ok(Self { name, settings: settings.map_err(Failure::from_read_error)?, ttl: None })
    }

    /// Returns the type of the run's writes.
    pub(super) fn write_op(&self) -> Op {
        if self.settings.kind() == Some(BucketKind::Mergeable(DataType::Counter)) { Op::Increment } else { Op::Put }
    }

    /// Fails unless a blind write replaces or increments the value. Read-only runs need that too, to preload the keys.
    fn require_repeatable_writes(self) -> Result<Self, Failure> {
        let Self { name, settings, .. } = &self;
        let is_repeatable = match settings.kind() {
            Some(BucketKind::Cache) => true,
            Some(BucketKind::Siblings) => settings.blind_writes == "overwrite",
            Some(BucketKind::Mergeable(DataType::Counter)) => true,
            Some(BucketKind::Mergeable(data_type)) => {
                let text = format!("the benchmark sends puts or increments, and {name} has mode={}", data_type.name());
                return Err(Failure::usage(text, "name a bucket with mode=counter, or leave --bucket out"));
            }
            Some(BucketKind::LastWriteWins | BucketKind::Linearizable) | None => settings.blind_writes != "reject",
        };
        if is_repeatable {
            return Ok(self);
        }
        let text = format!("the benchmark's blind writes would pile up as siblings in {name}, or be rejected");
        let next = format!("`quorate bucket set {name} blind_writes=overwrite`, or leave --bucket out");
        Err(Failure::usage(text, next))
    }

    pub(super) async fn close(&self, client: &Client, args: &BenchArgs) {
        let name = &self.name;
        match self.ttl {
            Some(ttl) => note(&format!("the keys in the bucket {name} expire within {} s", ttl.as_secs())),
            None if args.bucket.is_none() && !args.keep => scratch_bucket::delete(client, name).await,
            None => note(&format!("the keys bench/0 to bench/{} are left in the bucket {name}", args.keys - 1)),
        }
    }
}
