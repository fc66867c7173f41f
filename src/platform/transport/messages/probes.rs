//! Probes that check whether a joiner knows a feature that the cluster uses.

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
