//! Changes some of a bucket's settings and keeps the others, by a read and a write with its ETag. Of concurrent
//! writes with one ETag at most one succeeds, and the others start again.
//!
//! A node that is cut off may have outdated settings. It therefore first fetches them from a majority. If it cannot,
//! its own decide, so that an application can start, and the result is unconfirmed.

use std::time::Duration;

use serde_json::Value;

use super::changes::busy_error;
use crate::kv::admin::{BucketSpec, EnsuredBucket, Precondition, parse_spec};
use crate::kv::ensure::{CONFIRM_TIMEOUT, holds, merge};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::node::Node;
use crate::protocol::pacing::Backoff;
use crate::protocol::types::Bucket;

/// Pause before the next attempt, after another request's write has come first.
const CONFLICT_BACKOFF: Backoff = Backoff { base: Duration::from_millis(100), cap: Duration::from_millis(500) };

/// A request that a bucket exists and has the `named` settings.
pub(crate) struct EnsureRequest<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) named: &'a Value,
    /// Whether the request fails instead of being unconfirmed.
    pub(crate) needs_confirmation: bool,
    pub(crate) timeout: Duration,
}

impl Node {
    /// Writes until the bucket has the named settings, and returns whether that has created it. `authorize` gets the complete
    /// settings before each write, so a caller that changes nothing needs no right to.
    pub(crate) async fn ensure_settings<E: From<Error>>(
        &self,
        EnsureRequest { bucket, named, needs_confirmation, timeout }: EnsureRequest<'_>,
        mut authorize: impl FnMut(&BucketSpec) -> Result<(), E>,
    ) -> Result<(EnsuredBucket, bool), E> {
        let env = self.env();
        let deadline = env.deadline_in(timeout);
        let mut may_have_applied = false;
        let mut conflicts = 0;

        let error = loop {
            let unconfirmed = match self.confirm_settings(CONFIRM_TIMEOUT.min(deadline.left() / 2)).await {
                Err(error) if needs_confirmation => break error,
                result => result.err(),
            };
            if let Some(wait) = self.wait_for_settings(bucket, deadline.left())
                && let Err(error) = wait.await
            {
                break error;
            }

            let details = self.bucket_details(bucket)?;
            let own = details.own_settings();
            let mut wanted = merge(own.clone(), named)?;
            if details.only_listed_regions && wanted.get("only_listed_regions") == Some(&Value::Bool(true)) {
                // A write would ignore any other.
                wanted.insert("n".to_owned(), 0.into());
            }

            // Parsed first, because a misspelt setting that is off would seem to hold.
            let spec = parse_spec(wanted.clone().into())?;
            if details.view.configured && holds(&own, &wanted) {
                return Ok((EnsuredBucket { details, confirmed: unconfirmed.is_none() }, false));
            }
            if let Err(denied) = authorize(&spec) {
                // The majority may have the settings already, and the caller then needs no write.
                return Err(unconfirmed.map_or(denied, E::from));
            }

            let guard = Precondition { absent: details.view.etag.is_none(), matches: details.view.etag };
            let error = match self.set_bucket(bucket.clone(), spec, guard, deadline.left()).await {
                // A write succeeds only once a majority has stored it.
                Ok((details, is_created)) => return Ok((EnsuredBucket { details, confirmed: true }, is_created)),
                Err(error) => error,
            };

            may_have_applied |= error.outcome != Outcome::NotApplied;
            let error = match error.code {
                // The caller has sent no condition.
                ErrorCode::PreconditionFailed => busy_error(),
                ErrorCode::Undecided => error,
                _ => break error,
            };
            if !deadline.pause(env.backoff(CONFLICT_BACKOFF, conflicts)).await {
                break error;
            }
            conflicts += 1;
        };
        Err(E::from(if may_have_applied { Error { outcome: Outcome::Unknown, ..error } } else { error }))
    }
}
