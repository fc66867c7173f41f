//! Background work on the local data: counting, expiry, tombstone GC, deletion and scrubbing.

pub(super) mod audit;
pub(super) mod census;
pub(super) mod class;
pub(super) mod delete;
pub(super) mod derived;
pub(super) mod expiry;
pub(super) mod expiry_holds;
pub(super) mod gc;
pub(super) mod leaves;
mod maintenance;
pub(super) mod old_copies;
pub(super) mod open_promises;
pub(super) mod pressure;
pub(super) mod scan;
pub(super) mod scrub;

use super::Replica;

/// The replica's steps of counting, expiry, deletion and scrubbing, which the workers in `repair` drive.
#[derive(Clone, Copy)]
pub struct Upkeep<'a> {
    pub(in crate::dynamo::replica) replica: &'a Replica,
}
