//! The local steps of clients' reads, writes and listings.

mod bucket_names;
pub(super) mod claim;
pub(super) mod client_write;
pub(super) mod conflict_log;
pub(super) mod lead_log;
pub(super) mod list;
pub(super) mod mergeable;
pub(super) mod queue_memory;
pub(super) mod read;
pub(super) mod register;
pub(super) mod request_log;
pub(super) mod unconfirmed;
mod values;
