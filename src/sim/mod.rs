//! Deterministic simulation of whole clusters in one process.
//!
//! All time and randomness come through `env::Env`, so one seed reproduces a run byte for byte.
//!
//! - **Environment**: [`time`] (virtual time and faulty clocks), [`net`] and [`transport`] (message network), [`disk`]
//!   (built on `storage::memory`).
//! - **Execution**: [`cluster`] (real nodes on simulated machines), [`drive`] (one complete run), [`finish`] (final
//!   checks), [`rare`] (forced rare paths), [`rollbacks`] (rollback log), [`tally`] (event counts).
//! - **Inputs**: [`faults`] (fault schedules), [`layouts`] (membership churn), [`workload`] (client plans, runnable
//!   against any `kv::Kv`).
//! - **Verification**: [`history`] (recorded operations) and [`check`] (history checkers, also used on real clusters).

#[cfg_attr(not(feature = "unstable"), allow(unreachable_pub, reason = "only tests need it exported"))]
mod batcher;
pub mod check;
pub mod cluster;
pub mod disk;
pub mod drive;
pub mod faults;
pub mod finish;
pub mod history;
pub mod layouts;
pub mod net;
pub mod rare;
pub mod rollbacks;
pub mod tally;
pub mod time;
pub mod transport;
pub mod workload;

#[cfg(feature = "unstable")]
pub use batcher::Batcher;
