//! Probes that check whether a joiner knows the features that the cluster uses, and has room for its share.

use prost::Message;

use super::extension::Extension;

/// Asks a joiner whether it knows linearizable buckets. An older node reports the message as unsupported.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SupportProbe {}

impl Extension for SupportProbe {
    const NAME: &'static str = "atomic.supported";
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

/// Asks a joiner whether it knows transactions. An older node reports the message as unsupported.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TransactionProbe {}

impl Extension for TransactionProbe {
    const NAME: &'static str = "transaction.supported";
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

/// Asks a joiner whether it reads format version 4. An older node reports the message as unsupported.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExclusionProbe {}

impl Extension for ExclusionProbe {
    const NAME: &'static str = "exclusion.supported";
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

/// Asks a joiner for its release. One before 0.6.0 reports the message as unsupported.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryRelease {}

impl Extension for QueryRelease {
    const NAME: &'static str = "join.release";
    const MEMBERS_ONLY: bool = false;
    type Reply = String;
}

/// Asks a joiner how much data it can store.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryFreeSpace {}

/// Reply to [`QueryFreeSpace`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FreeSpace {
    /// Free bytes above the disk reserve, if the store can measure them.
    #[prost(uint64, optional, tag = "1")]
    pub(crate) bytes: Option<u64>,
}

impl Extension for QueryFreeSpace {
    const NAME: &'static str = "join.free_space";
    const MEMBERS_ONLY: bool = false;
    type Reply = FreeSpace;
}
