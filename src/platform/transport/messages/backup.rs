//! The requests with which a node prepares a snapshot, reads another's part of it, and announces backups and archives.

use bytes::Bytes;

use super::rpc::NamedRpc;

/// Reads a piece of a file, or without `file` the manifest and the list of files.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotReadRequest {
    /// The snapshot's ID.
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, optional, tag = "2")]
    pub(crate) file: Option<String>,
    #[prost(uint64, tag = "3")]
    pub(crate) offset: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) length: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotReadReply {
    /// The piece, which is shorter than requested only at the end of the file, or the manifest.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
    #[prost(message, repeated, tag = "2")]
    pub(crate) files: Vec<WireFile>,
    /// Whether the member has no such snapshot.
    #[prost(bool, tag = "3")]
    pub(crate) is_unknown: bool,
    #[prost(string, optional, tag = "4")]
    pub(crate) storage_error: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WireFile {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
    #[prost(string, tag = "3")]
    pub(crate) checksum: String,
}

impl NamedRpc for SnapshotReadRequest {
    const NAME: &'static str = "snapshot.read";
    type Reply = SnapshotReadReply;
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct BackupCompleted {
    /// The start of the backup's snapshot, in Unix seconds.
    #[prost(int64, tag = "1")]
    pub(crate) began: i64,
}

impl NamedRpc for BackupCompleted {
    const NAME: &'static str = "backup.completed";
    type Reply = ();
}

/// The newest known report about the archive of one bucket and prefix.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ArchiveRecord {
    /// The low half of the cluster ID, which a snapshot restore changes.
    #[prost(fixed64, tag = "1")]
    pub(crate) cluster: u64,
    #[prost(string, tag = "2")]
    pub(crate) bucket: String,
    #[prost(string, tag = "3")]
    pub(crate) prefix: String,
    /// The time of the newest point in Unix milliseconds, or 0.
    #[prost(uint64, tag = "4")]
    pub(crate) covers: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) reported: u64,
    #[prost(string, optional, tag = "6")]
    pub(crate) stall: Option<String>,
    #[prost(uint64, tag = "7")]
    pub(crate) omitted_keys: u64,
    /// Whether an operator has withdrawn the points up to `covers`.
    #[prost(bool, tag = "8")]
    pub(crate) is_forgotten: bool,
    /// Whether `covers` only orders the records, because no follower has that point any more.
    #[prost(bool, tag = "9")]
    pub(crate) is_lost: bool,
}

/// Records for the receiver to merge. This is also their stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ArchiveRecords {
    #[prost(message, repeated, tag = "1")]
    pub(crate) records: Vec<ArchiveRecord>,
}

impl NamedRpc for ArchiveRecords {
    const NAME: &'static str = "backup.archives";
    type Reply = ();
}

/// Checks a member's disk before a round, which it would otherwise hold up.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PrepareSnapshot {}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DiskCheck {
    #[prost(bool, tag = "1")]
    pub(crate) is_hung: bool,
}

impl NamedRpc for PrepareSnapshot {
    const NAME: &'static str = "snapshot.prepare";
    type Reply = DiskCheck;
}

/// Asks a member that a round leaves out to finish its transactions and begin no other, or ends that.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct HoldTransactions {
    #[prost(bool, tag = "1")]
    pub(crate) holds: bool,
}

impl NamedRpc for HoldTransactions {
    const NAME: &'static str = "snapshot.hold";
    type Reply = ();
}
