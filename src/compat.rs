//! Hidden aliases that keep released paths compiling. Tests use them too, but code in `src/` must not.

#[cfg(feature = "http")]
#[doc(hidden)]
pub use crate::server::http;
#[doc(hidden)]
pub use crate::{
    datatypes::redis::reference_tables as redis_reference_tables,
    dynamo::{cluster, coordinator, peers, repair, replica},
    platform::{env, metrics, security, storage, transport},
    protocol::{causality, gc, gc as collect, membership, merkle, pacing, paxos, quorum, ring, snapshot, types},
};
