//! The listing with which a node reads a whole bucket for its own purposes, such as the hidden bucket of transactions.

use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::coordinator::ListPlan;
use crate::kv::LIST_BYTES;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Wall};

/// Returns the plan for the keys that follow `after`, at quorum and without their values.
pub(crate) fn scan_plan(bucket: Bucket, after: Bytes, timeout: Duration, now: Wall) -> ListPlan {
    ListPlan {
        bucket,
        prefix: Bytes::new(),
        after,
        keys: 1000,
        bytes: LIST_BYTES,
        values: false,
        r: Level::Quorum,
        timeout,
        trace: None,
        now,
    }
}
