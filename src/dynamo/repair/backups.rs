//! A node's part in backups: it relays the members' snapshot files, and remembers when the last backup began.
//!
//! The `quorate backup` command does the rest, so a node never sees the backup's location or its credentials.
#![cfg_attr(not(feature = "http"), allow(dead_code, reason = "without listeners, a node only answers its peers"))]

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::Semaphore;
use tracing::debug;

use super::WorkerRegistry;
use super::pacer::{Pacer, Priority};
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::kv::admin::backups::{PartDocument, SnapshotFile};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::metrics::Metrics;
use crate::platform::storage::{Copies, CopyFile, Keyspace, StorageError, meta_keys};
use crate::platform::transport::messages::backup::{BackupCompleted, SnapshotReadReply, SnapshotReadRequest, WireFile};
use crate::protocol::snapshot::Manifest;
use crate::protocol::types::Wall;

/// Maximum size of the piece in one peer message, which client requests may wait behind.
const PIECE_BYTES: u64 = 512 << 10;
/// The work that a piece counts as. Most of it is done by the command, which this node cannot time.
const PIECE_TIME: Duration = Duration::from_millis(4);
/// Maximum number of reads that a node relays at once.
const MAX_READS: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Backups {
    env: Env,
    replica: Replica,
    peers: Peers,
    layouts: LayoutManager,
    metrics: Arc<Metrics>,
    reads: Semaphore,
    pacer: Arc<Pacer>,
}

impl Backups {
    pub(crate) fn start(context: &NodeContext, registry: &WorkerRegistry) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context;
        let stored = replica.storage().get(Keyspace::Meta, meta_keys::LAST_BACKUP).ok().flatten();
        metrics.backups.last.set(stored.and_then(|at| at[..].try_into().ok()).map_or(0, i64::from_be_bytes));

        peers.register((replica.clone(), Arc::clone(&registry.pacer)), |(replica, pacer), _, request| async move {
            read_local(&replica, &pacer, request).await
        });
        peers.register((replica.clone(), Arc::clone(metrics)), |(replica, metrics), _, completed| async move {
            remember(&replica, &metrics, &completed).await;
        });

        Self {
            env: env.clone(),
            replica: replica.clone(),
            peers: peers.clone(),
            layouts: layout_manager.clone(),
            metrics: Arc::clone(metrics),
            reads: Semaphore::new(MAX_READS),
            pacer: Arc::clone(&registry.pacer),
        }
    }

    /// Describes a member's part of the snapshot with this ID.
    pub(crate) async fn part(&self, id: &str, member: &str) -> Result<PartDocument, Error> {
        let reply = self.request(member, SnapshotReadRequest { id: id.to_owned(), ..Default::default() }).await?;
        let file = |WireFile { name, bytes, checksum }| SnapshotFile { name, bytes, checksum };
        let manifest = String::from_utf8_lossy(&reply.data).into_owned();
        Ok(PartDocument { manifest, files: reply.files.into_iter().map(file).collect() })
    }

    /// Reads `length` bytes of a file in a member's part, or fewer at its end.
    pub(crate) async fn read(
        &self,
        id: &str,
        member: &str,
        file: &str,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, Error> {
        let busy = |_| Error::refused(ErrorCode::Overloaded, "this node is reading too many snapshot files; retry");
        let _permit = self.reads.try_acquire().map_err(busy)?;

        let mut data = BytesMut::with_capacity(length as usize);
        loop {
            let done = data.len() as u64;
            let offset = offset.saturating_add(done);
            let wanted = PIECE_BYTES.min(length.saturating_sub(done));
            let request =
                SnapshotReadRequest { id: id.to_owned(), file: Some(file.to_owned()), offset, length: wanted };
            let piece = self.request(member, request).await?.data;
            data.extend_from_slice(&piece);
            if (piece.len() as u64) < wanted || data.len() as u64 >= length {
                return Ok(data.freeze());
            }
        }
    }

    async fn request(&self, name: &str, request: SnapshotReadRequest) -> Result<SnapshotReadReply, Error> {
        let layouts = self.layouts.snapshot();
        let layouts = layouts.ok_or_else(|| Error::refused(ErrorCode::NotServing, "this node is not in a cluster"))?;
        let member = layouts.newest().members().iter().find(|member| member.name == name);
        let member = member.ok_or_else(|| Error::refused(ErrorCode::NotKnown, format!("{name:?} is not a member")))?;

        let reply = if member.store == layouts.me {
            read_local(&self.replica, &self.pacer, request).await
        } else {
            self.peers.call(member.store, &request, READ_TIMEOUT).await.map_err(|error| {
                Error::refused(ErrorCode::NotServing, format!("cannot read the snapshot on {name}: {error}"))
            })?
        };

        if reply.is_unknown {
            return Err(Error::refused(ErrorCode::NotKnown, format!("{name} has no snapshot with this ID")));
        }
        match &reply.storage_error {
            Some(cause) => {
                Err(Error::refused(ErrorCode::NotKnown, format!("{name} cannot read its snapshot: {cause}")))
            }
            None => Ok(reply),
        }
    }

    /// Has every member that is up remember a complete backup, so that its age is known whichever of them fails.
    pub(crate) async fn record_completion(&self, began: Wall) {
        let completed = BackupCompleted { began: i64::try_from(began.0 / 1000).unwrap_or(i64::MAX) };
        let stored = remember(&self.replica, &self.metrics, &completed);
        let _disk_may_hang = self.env.timeout(ANNOUNCE_TIMEOUT, stored).await;

        let Some(layouts) = self.layouts.snapshot() else { return };
        let sent: Vec<_> =
            layouts.other_members().map(|member| self.peers.call(member.store, &completed, ANNOUNCE_TIMEOUT)).collect();
        join_all(sent).await;
    }
}

async fn remember(replica: &Replica, metrics: &Metrics, completed: &BackupCompleted) {
    let last = completed.began.max(metrics.backups.last.get());
    metrics.backups.last.set(last);
    if let Err(error) =
        replica.persist_meta(vec![(meta_keys::LAST_BACKUP.into(), last.to_be_bytes().to_vec().into())]).await
    {
        debug!(%error, "cannot store the time of the last backup");
    }
}

async fn read_local(replica: &Replica, pacer: &Pacer, request: SnapshotReadRequest) -> SnapshotReadReply {
    pacer.rest(Priority::Bulk, PIECE_TIME * request.length.min(PIECE_BYTES) as u32 / PIECE_BYTES as u32).await;
    let read = replica.recovery().with_copies(move |copies| read_copy(copies, &request)).await;
    read.unwrap_or_else(|error| SnapshotReadReply { storage_error: Some(error.to_string()), ..Default::default() })
}

fn read_copy(copies: &dyn Copies, request: &SnapshotReadRequest) -> Result<SnapshotReadReply, StorageError> {
    let mut complete = copies.list()?.into_iter().filter_map(|(name, manifest)| Some((name, manifest?)));
    let found = complete.find(|(_, manifest)| Manifest::decode(manifest).is_ok_and(|found| found.id == request.id));
    let Some((name, manifest)) = found else { return Ok(SnapshotReadReply { is_unknown: true, ..Default::default() }) };

    let (data, files) = match &request.file {
        Some(file) => (copies.read(&name, file, request.offset, request.length.min(PIECE_BYTES))?, Vec::new()),
        None => (manifest, copies.files(&name)?),
    };
    let files = files.into_iter().map(|CopyFile { name, bytes, checksum }| WireFile { name, bytes, checksum });
    Ok(SnapshotReadReply { data, files: files.collect(), ..Default::default() })
}
