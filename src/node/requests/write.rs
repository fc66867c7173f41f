//! A client's write, from its arrival to the service for its bucket.
//!
//! A write gets one [`TimeLimit`]. Each attempt looks the bucket up once, in [`Requests::resolve`], and passes the result on.

use std::sync::Arc;
use std::time::Duration;

use super::describe;
use super::dispatch::Requests;
use super::observation::{Metric, observe};
use super::store::Via;
use crate::dynamo::cluster::{Fenced, WriteFences};
use crate::features::cache::{CacheBucket, Source};
use crate::kv::admin::BucketRules;
use crate::kv::atomic::not_atomic_error;
use crate::kv::cache::not_a_cache_error;
use crate::kv::mergeable::not_mergeable_error;
use crate::kv::{Error, ErrorCode, InternalCause, Outcome, WriteAnswer, WriteRequest};
use crate::node::buckets::confirmation;
use crate::node::state::NodeState;
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::causality::ExpiryChange;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::retry::{FirstAttempt, MAX_TRANSIT};
use crate::protocol::types::{Bucket, TimeLimit};

const SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The deadline, retry information and bucket rules of one attempt of a write.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) time: TimeLimit,
    /// See [`first_attempt`].
    pub(super) first: Option<FirstAttempt>,
    /// The bucket's defaults and limits, as they apply to this write.
    pub(super) rules: BucketRules,
}

/// The service that writes to a bucket.
enum Service {
    Store,
    /// A store whose writes must also invalidate a cache.
    Backing,
    Mergeable(DataType),
    Linearizable,
    Cache(Arc<CacheBucket>),
}

/// The kinds of write, by their dependence on the key's current value.
enum Mutation {
    /// A put or a delete, which needs nothing.
    Replace,
    /// A touch, or a put that keeps the expiry.
    Expiry,
    /// An increment, or any write with a condition.
    Atomic,
    /// An update of a counter, set or map.
    Update,
}

impl Mutation {
    fn of(request: &WriteRequest) -> Self {
        if request.is_update() {
            Self::Update
        } else if request.is_atomic() {
            Self::Atomic
        } else if request.expiry_change() == ExpiryChange::Replace {
            Self::Replace
        } else {
            Self::Expiry
        }
    }
}

impl Requests {
    /// Observes and answers a client's write.
    pub(super) fn submit(&self, mut request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        let clock = &self.node.env.clock;
        let metric = Some(Metric::Write(request.options.w));
        let described = describe::write(&request);
        let max_delay = described.max_delay;
        let arrived = (!max_delay.is_zero()).then(|| clock.now());

        observe(&self.node, described, metric, request.options.explain, move |trace| {
            // A compare-and-set may have waited for its rate limit.
            let now = clock.now();
            let delay = arrived.map_or(Duration::ZERO, |at| now.since(at));
            let time = TimeLimit::new(now - delay.min(max_delay), request.options.timeout);

            request.add_delay(delay);
            request.options.trace = trace;
            Box::pin(self.write(request, time))
        })
    }

    /// Waits while the write's bucket is fenced, and repeats the write if the bucket was created meanwhile.
    async fn write(&self, mut request: WriteRequest, time: TimeLimit) -> Result<WriteAnswer, Error> {
        request.check(|| self.node.estimated_time())?;
        let first = match request.options.idempotency_key {
            Some(_) => first_attempt(&self.node, request.retry_age, time).await,
            None => None,
        };
        let time = self.node.extend_by_pause(time).await;

        let fences = WriteFences(&self.node.layout_manager);
        let mut was_hidden = false;
        let error = loop {
            let bucket = &request.id.bucket;
            if let Err(fenced) = fences.wait(bucket, time.deadline).await {
                break fenced.into();
            }

            // Keep a copy for a retry only if the bucket is unconfigured, because its creation can change its service.
            let unconfigured_in =
                self.node.layout_manager.newest().filter(|layout| !layout.settings(bucket).is_configured());
            let spare = unconfigured_in.map(|layout| (layout, request.clone()));
            let error = match self.dispatch_write(request, time, first).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };

            let is_hidden = error.internal_cause == Some(InternalCause::HiddenWrite);
            was_hidden |= is_hidden;
            // After any other failure, a retry could apply the write twice.
            let Some((routed, copy)) = spare.filter(|_| is_hidden || error.outcome == Outcome::NotApplied) else {
                break error;
            };

            if is_hidden {
                // The coordinator may have learned of the creation first. If this node does not in time, it gives up.
                let _ = fences.wait(&copy.id.bucket, time.deadline).await;
            }
            if self.node.env.time_left(time).is_zero() || fences.check_routing(&copy.id.bucket, &routed).is_ok() {
                break error;
            }
            request = copy;
        };
        Err(if was_hidden { after_hidden_write(error) } else { error })
    }

    /// Passes one attempt of a write to the service for its bucket.
    async fn dispatch_write(
        &self,
        request: WriteRequest,
        time: TimeLimit,
        first: Option<FirstAttempt>,
    ) -> Result<WriteAnswer, Error> {
        // A client that expects a cache creates it again when `check_supported` refuses its write.
        if !request.requires_cache
            && let Some(check) = self.existence.before_write(&request.id.bucket, time)
        {
            check.await?;
        }

        let (service, rules) = self.resolve(&request.id.bucket, time).await?;
        self.check_supported(&request, &service)?;
        let attempt = Attempt { time, first, rules: request.rules(rules) };

        // In a linearizable bucket, this node may have made the earlier attempt itself.
        let is_delayed = first.is_some() && request.retry_age.is_none() && !matches!(service, Service::Linearizable);

        // All but the usual write are boxed, to keep the future small.
        let result = match (service, Mutation::of(&request)) {
            (Service::Mergeable(data_type), _) => {
                Box::pin(self.store.write_mergeable(data_type, request, attempt)).await
            }
            (_, Mutation::Update) => self.node.ensure_serving().and(Err(not_mergeable_error(&request.id))),
            (Service::Linearizable, _) => Box::pin(self.atomic.write(None, request, attempt)).await,
            (Service::Cache(cache), Mutation::Atomic) => {
                Box::pin(self.atomic.write(Some(&cache), request, attempt)).await
            }
            // Without a source, only the cached entry has the expiry.
            (Service::Cache(cache), Mutation::Expiry) if cache.source == Source::Callers => {
                Box::pin(self.atomic.write(Some(&cache), request, attempt)).await
            }
            (Service::Cache(cache), _) => Box::pin(self.caches.write(&cache, request, attempt)).await,
            (_, Mutation::Atomic) => self.node.ensure_serving().and(Err(not_atomic_error(&request.id))),
            (Service::Backing, _) => Box::pin(self.caches.write_and_invalidate(request, attempt, None)).await,
            (Service::Store, _) => self.store.write_and_sign(request, attempt, Via::Store).await,
        };
        result.map_err(|error| if is_delayed { error.for_delayed_write() } else { error })
    }

    /// Waits until this node may rely on a bucket's settings, and returns its service and its rules.
    async fn resolve(&self, bucket: &Bucket, time: TimeLimit) -> Result<(Service, BucketRules), Error> {
        let node = &self.node;
        if let Some(wait) = confirmation::wait(node, bucket, time) {
            wait.await?;
        }

        let service = match self.catalog.kind_of(bucket) {
            Some(BucketKind::Linearizable) => Service::Linearizable,
            Some(BucketKind::Mergeable(data_type)) => Service::Mergeable(data_type),
            // If the cache has just been deleted, the coordinator finds out what the bucket is.
            Some(BucketKind::Cache) => self.wait_for_cache(bucket, time).await.map_or(Service::Store, Service::Cache),
            _ if node.cache.cache_of(bucket).is_some() => Service::Backing,
            _ => Service::Store,
        };
        Ok((service, self.catalog.rules_of(bucket)))
    }

    /// Gives the settings of a new cache half of the write's time to follow its layout to this node.
    async fn wait_for_cache(&self, bucket: &Bucket, time: TimeLimit) -> Option<Arc<CacheBucket>> {
        let env = &self.node.env;
        let deadline = env.deadline(time.first_half(env.clock.now()).deadline);
        loop {
            let cache = self.node.cache.bucket(bucket);
            let is_known = cache.as_ref().is_some_and(|cache| cache.source != Source::Unknown);
            if is_known || !deadline.pause(SETTINGS_POLL_INTERVAL).await {
                return cache;
            }
        }
    }

    /// Rejects the options that the bucket or a member cannot honour.
    fn check_supported(&self, request: &WriteRequest, service: &Service) -> Result<(), Error> {
        let bucket = &request.id.bucket;
        if request.requires_cache && !matches!(service, Service::Cache(_)) {
            self.node.ensure_serving()?;
            return Err(not_a_cache_error(bucket));
        }

        // A member of the previous release would pass the touch on, and an older one would keep both expiries.
        if request.is_touch()
            && let Some(member) = self.node.gossiper.too_old_member()
        {
            let detail = format!("{member} runs a release without touch; upgrade or remove that member first");
            return Err(Error::refused(ErrorCode::LayoutRefused, detail));
        }

        let has_origin = matches!(service, Service::Cache(cache) if matches!(cache.source, Source::Origin(_)));
        if has_origin && request.expiry_change() != ExpiryChange::Replace {
            let detail = format!("cache bucket {bucket} has an origin, so it supports neither touch nor keep_ttl");
            return Err(Error::bad_parameter(detail));
        }
        Ok(())
    }
}

/// Returns the client's error if the creation of the bucket has hidden an attempt, given the error of the `last`.
fn after_hidden_write(last: Error) -> Error {
    if last.internal_cause == Some(InternalCause::HiddenWrite) {
        return Error { outcome: Outcome::Unknown, ..Fenced::Created.into() };
    }
    if last.outcome != Outcome::NotApplied {
        return last;
    }

    let detail = format!("the write was stored before the bucket was created, but not after: {}", last.detail);
    Error { outcome: Outcome::Unknown, detail, ..last }
}

/// Returns the earliest time at which another attempt of a request with an idempotency key can have been applied, or
/// `None` if there is no other (I-RETRY). Call it as soon as the request arrives. Just after a step of the clock, it waits
/// for the verdict.
///
/// After a pause of this node, any request may have waited in a socket while its retry was applied.
pub(super) async fn first_attempt(
    node: &NodeState,
    retry_age: Option<Duration>,
    time: TimeLimit,
) -> Option<FirstAttempt> {
    let pause = node.peers.recent_stall(MAX_TRANSIT);
    if retry_age.or(pause).is_none() || node.env.buggify.injects(Bug::IgnoreRetryAge) {
        return None;
    }

    let clock = node.peers.clock();
    let arrived = node.env.clock.now();
    let now = clock.settled(time.deadline.since(arrived)).await.estimate();
    let waited = node.env.clock.now().since(arrived);

    let age = [retry_age, pause].into_iter().flatten().fold(MAX_TRANSIT + waited, Duration::saturating_add);
    let age = age.saturating_add(clock.forward_steps_within(age));
    Some(FirstAttempt::of_age(age, now, node.config.cluster.max_clock_drift))
}
