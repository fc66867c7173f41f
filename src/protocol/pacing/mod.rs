//! Rate limiting, backoff and load control. Callers pass in the time and random bits.
//!
//! - [`Backoff`]: retry delays.
//! - [`Budget`]: a cap on retries and hedged requests.
//! - [`TokenBucket`]: rate limits.
//! - `SharedRate`: one node's part of a rate limit for the whole cluster.
//! - [`LatencyWindow`]: latency quantiles per peer.
//! - `CommitLatency`: how much slower than usual a store commits.
//! - `ClientDemand`: whether background work should yield to clients.
//! - [`AdaptiveWindow`]: a limit on requests in flight to a peer.
//! - [`ConcurrencyLimit`]: a limit on client requests running on a node.

mod backoff;
mod bucket;
mod budget;
mod commit_latency;
mod concurrency;
mod demand;
mod latency;
mod log_limiter;
mod sampler;
mod shared_rate;
mod window;

pub(crate) use backoff::Backoff;
pub(crate) use bucket::TokenBucket;
pub(crate) use budget::Budget;
pub(crate) use commit_latency::CommitLatency;
pub(crate) use concurrency::{ConcurrencyLimit, LoadSample};
pub(crate) use demand::ClientDemand;
pub(crate) use latency::LatencyWindow;
pub(crate) use log_limiter::LogLimiter;
pub(crate) use sampler::Sampler;
pub use sampler::{InvalidSampleRate, SampleRate};
pub(crate) use shared_rate::{DEMAND_LIFETIME, SharedRate};
pub(crate) use window::AdaptiveWindow;
