//! Rate limiting, backoff and load control. Callers pass in the time and random bits.
//!
//! - [`Backoff`]: retry delays.
//! - [`Budget`]: a cap on retries and hedged requests.
//! - [`TokenBucket`]: rate limits.
//! - `SharedRate`: one node's part of a rate limit for the whole cluster.
//! - [`Breaker`]: a circuit breaker per peer.
//! - [`LatencyWindow`]: latency quantiles per peer.
//! - `CommitLatency`: how much slower than usual a store commits.
//! - `ClientDemand`: whether background work should yield to clients.
//! - [`AdaptiveWindow`]: a limit on requests in flight to a peer.
//! - [`ConcurrencyLimit`]: a limit on client requests running on a node.

mod backoff;
mod breaker;
mod bucket;
mod budget;
mod commit_latency;
mod compat;
mod concurrency;
mod demand;
mod latency;
mod log_limiter;
mod sampler;
mod shared_rate;
mod window;

pub use backoff::Backoff;
pub use breaker::{Breaker, BreakerRules, BreakerState};
pub use bucket::TokenBucket;
pub use budget::Budget;
pub(crate) use commit_latency::CommitLatency;
pub use concurrency::{ConcurrencyLimit, LoadSample};
pub(crate) use demand::ClientDemand;
pub use latency::LatencyWindow;
pub(crate) use log_limiter::LogLimiter;
pub(crate) use sampler::Sampler;
pub use sampler::{InvalidSampleRate, SampleRate};
pub(crate) use shared_rate::{DEMAND_LIFETIME, SharedRate};
pub use window::AdaptiveWindow;

pub use compat::*;
