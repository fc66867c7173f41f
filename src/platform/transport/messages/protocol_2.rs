//! The messages that exist only for peers of release 0.8.0, whose newest protocol version is 2.
//!
//! That release takes a refusal of one for an old node. It then keeps a joiner out, or forwards a write without its age.

use prost::Message;

use super::extension::{Extension, forwarded_writes};

/// Asks a node for its release. This node sends it too, in the release gate.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryRelease {}

impl Extension for QueryRelease {
    const NAME: &'static str = "join.release";
    const MEMBERS_ONLY: bool = false;
    type Reply = String;
}

/// The empty messages with which a member asks a joiner whether it knows a feature. Any reply confirms that.
pub(crate) const SUPPORT_PROBES: [&str; 3] = ["atomic.supported", "transaction.supported", "exclusion.supported"];

/// Further names of `ExtendedWrite`. These messages have its first two or three fields.
pub(crate) const SHORTER_WRITES: [&str; 2] = [forwarded_writes::EXPIRING_WRITE, forwarded_writes::RETRIED_WRITE];
