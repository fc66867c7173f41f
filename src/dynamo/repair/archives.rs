//! The newest restore point of each archived bucket, as its followers report it.
//!
//! **Guarantee.** A node shows no point that a follower has not reported, so missing news can only raise a warning. Once one
//! member that stays up has a report, every member that can reach it gets that report or a later one, even if the follower
//! has stopped.
//!
//! A node sends each report to all members. It also sends its whole table to a random member every few seconds, and stores
//! it. Of two records, the one with the newer point wins, so one healthy follower is enough.
#![cfg_attr(not(feature = "http"), allow(dead_code, reason = "without listeners, a node only answers its peers"))]

use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use prost::Message as _;
use tokio::sync::Notify;
use tracing::debug;

use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::kv::admin::archives::{ArchiveReport, ArchiveState, ArchiveView, Stall};
use crate::kv::wire::date;
use crate::kv::{Error, ErrorCode, MAX_PREFIX_BYTES};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::storage::{Keyspace, meta_keys};
use crate::platform::transport::messages::backup::{ArchiveRecord, ArchiveRecords};
use crate::protocol::ring::Layout;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, StoreId, Wall};

/// The age at which a point counts as old, as for the alert `QuorateArchiveBehind`.
const MAX_AGE_MS: u64 = 120_000;
const GOSSIP_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which newer points are stored. A new or forgotten archive is stored at once.
const STORE_INTERVAL: Duration = Duration::from_secs(60);
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TABLE_BYTES: usize = 512 << 10;
const MAX_BUCKET_BYTES: usize = 16 << 10;

/// The records by bucket and prefix.
type Table = BTreeMap<(String, String), ArchiveRecord>;

pub(crate) struct Archives {
    env: Env,
    replica: Replica,
    peers: Peers,
    layouts: LayoutManager,
    table: Mutex<Table>,
    must_store: Notify,
    /// The task starts with the first record, so a cluster without archives does nothing.
    task: Once,
}

impl Archives {
    pub(crate) fn start(context: &NodeContext) -> Arc<Self> {
        let NodeContext { env, replica, peers, layout_manager, .. } = context;
        let this = Arc::new(Self {
            env: env.clone(),
            replica: replica.clone(),
            peers: peers.clone(),
            layouts: layout_manager.clone(),
            table: Mutex::default(),
            must_store: Notify::new(),
            task: Once::new(),
        });

        let stored = replica.storage().get(Keyspace::Meta, meta_keys::ARCHIVES).ok().flatten();
        let stored = stored.and_then(|bytes| ArchiveRecords::decode(bytes).ok()).unwrap_or_default();
        this.merge(stored.records);

        peers.register(Arc::downgrade(&this), |this, _, sent: ArchiveRecords| async move {
            if let Some(this) = this.upgrade() {
                this.merge(sent.records);
            }
        });
        this
    }

    pub(crate) async fn report(self: &Arc<Self>, bucket: &Bucket, report: ArchiveReport) -> Result<(), Error> {
        let refused = |detail: &str| Error::refused(ErrorCode::BadParameter, detail);
        let layout = self.layouts.newest();
        let layout = layout.ok_or_else(|| Error::refused(ErrorCode::NotServing, "this node is not in a cluster"))?;
        if layout.settings(bucket).feed().is_none() {
            return Err(Error::changes_disabled(bucket));
        }
        if report.prefix.len() > MAX_PREFIX_BYTES {
            return Err(refused("the prefix is longer than any key"));
        }
        let covers = report.newest_point.as_deref().map_or(Some(Wall(0)), date::parse_rfc3339);
        let covers = covers.ok_or_else(|| refused("newest_point must be a time such as 2030-01-01T00:00:00Z"))?;

        // A time in the future would silence the warning.
        let now = self.now();
        let mut record = ArchiveRecord {
            cluster: layout.cluster().bits() as u64,
            bucket: bucket.to_string(),
            prefix: report.prefix,
            covers: covers.0.min(now),
            reported: now,
            stall: report.stall.map(|stall| stall.as_str().to_owned()),
            omitted_keys: report.omitted_keys,
            is_forgotten: false,
            is_lost: report.stall == Some(Stall::MissingSegment),
        };

        // A follower that fails may know no point, or only an old one. Its report must still replace the known record.
        if report.stall.is_some()
            && let Some(known) = self.table.lock().get(&key_of(&record))
            && (record.covers..=now + MAX_AGE_MS).contains(&known.covers)
        {
            record.is_lost |= known.covers > record.covers && (known.is_lost || known.is_forgotten);
            record.covers = known.covers;
            record.reported = record.reported.max(known.reported + 1);
            record.omitted_keys = record.omitted_keys.max(known.omitted_keys);
        }

        if !self.merge(vec![record.clone()]) {
            return Err(refused("the cluster keeps no further archives or prefixes"));
        }
        self.announce(vec![record]).await;
        Ok(())
    }

    /// Hides a bucket's archives until a follower reports a later point, or that it fails.
    pub(crate) async fn forget(self: &Arc<Self>, bucket: &Bucket) {
        let now = self.now();
        let mut records = self.records();
        records.retain(|record| record.bucket == bucket.as_str());
        for record in &mut records {
            record.covers = record.covers.max(now);
            record.reported = record.reported.max(now) + 1;
            record.is_forgotten = true;
        }
        self.merge(records.clone());
        self.announce(records).await;
    }

    pub(crate) fn views(&self) -> Vec<ArchiveView> {
        let mut records = self.records();
        records.retain(|record| !record.is_forgotten);
        records.into_iter().map(|record| view_of(record, self.now())).collect()
    }

    fn now(&self) -> u64 {
        self.peers.clock().now().estimate().0
    }

    /// Drops the records of buckets without a feed, and returns the others.
    fn records(&self) -> Vec<ArchiveRecord> {
        let Some(layout) = self.layouts.newest() else { return Vec::new() };
        let mut table = self.table.lock();
        table.retain(|_, record| applies(record, &layout));
        table.values().cloned().collect()
    }

    /// Returns whether all records had room.
    fn merge(self: &Arc<Self>, records: Vec<ArchiveRecord>) -> bool {
        let layout = self.layouts.newest();
        let mut have_room = true;
        for record in records.into_iter().filter(|record| layout.as_ref().is_none_or(|layout| applies(record, layout)))
        {
            // A record from before the clock was set back loses.
            let horizon = self.now() + MAX_AGE_MS;
            let rank = |record: &ArchiveRecord| (record.covers <= horizon, record.covers, record.reported);
            let mut table = self.table.lock();
            let known = table.get(&key_of(&record));
            if known.is_some_and(|known| rank(known) >= rank(&record)) {
                continue;
            }
            if known.is_none() && !has_room(&table, &record) {
                have_room = false;
                continue;
            }

            if known.is_none_or(|known| known.is_forgotten != record.is_forgotten) {
                self.must_store.notify_one();
            }
            table.insert(key_of(&record), record);
            self.task.call_once(|| self.env.tasks.spawn(Arc::clone(self).spread()));
        }
        have_room
    }

    /// Returns the other members that are up.
    fn others(&self) -> Vec<StoreId> {
        let Some(layouts) = self.layouts.snapshot() else { return Vec::new() };
        let up = self.peers.up();
        layouts.member_stores().filter(|store| *store != layouts.me && up.is_up(*store)).collect()
    }

    async fn announce(&self, records: Vec<ArchiveRecord>) {
        let message = ArchiveRecords { records };
        let sent: Vec<_> =
            self.others().into_iter().map(|store| self.peers.call(store, &message, SEND_TIMEOUT)).collect();
        join_all(sent).await;
    }

    async fn spread(self: Arc<Self>) {
        let mut stored = ArchiveRecords::default();
        let mut stored_at = self.env.clock.now();
        loop {
            let is_urgent = self.env.timeout(GOSSIP_INTERVAL, self.must_store.notified()).await.is_ok();
            if self.layouts.newest().is_none() {
                continue;
            }
            let table = ArchiveRecords { records: self.records() };

            if table != stored && (is_urgent || self.env.clock.now().since(stored_at) >= STORE_INTERVAL) {
                let write = self.replica.persist_meta(vec![(meta_keys::ARCHIVES.into(), table.encode_to_vec().into())]);
                match self.env.timeout(GOSSIP_INTERVAL, write).await {
                    Ok(Ok(())) => stored = table.clone(),
                    _ => debug!("cannot store the reports of the archives"),
                }
                stored_at = self.env.clock.now();
            }

            let others = self.others();
            if !others.is_empty() && !table.records.is_empty() {
                let store = others[self.env.entropy.below(others.len() as u64) as usize];
                let _repeated_later = self.peers.call(store, &table, SEND_TIMEOUT).await;
            }
        }
    }
}

fn key_of(record: &ArchiveRecord) -> (String, String) {
    (record.bucket.clone(), record.prefix.clone())
}

fn applies(record: &ArchiveRecord, layout: &Layout) -> bool {
    record.cluster == layout.cluster().bits() as u64
        && Bucket::new(&record.bucket).is_ok_and(|bucket| layout.settings(&bucket).feed().is_some())
}

/// Limits each bucket too, so that the readers of one cannot hide the archives of the others.
fn has_room(table: &Table, new: &ArchiveRecord) -> bool {
    let all = || table.values().chain([new]);
    let of_bucket = all().filter(|record| record.bucket == new.bucket);
    all().map(ArchiveRecord::encoded_len).sum::<usize>() <= MAX_TABLE_BYTES
        && of_bucket.map(ArchiveRecord::encoded_len).sum::<usize>() <= MAX_BUCKET_BYTES
}

fn view_of(record: ArchiveRecord, now: u64) -> ArchiveView {
    let ArchiveRecord { bucket, prefix, covers, reported, omitted_keys, is_lost, .. } = record;
    let parse = |name: String| Stall::ALL.into_iter().find(|stall| stall.as_str() == name).unwrap_or(Stall::Unknown);
    let stall = record.stall.map(parse);
    let has_point = covers > 0 && !is_lost;
    let state = if !has_point || now.abs_diff(covers) > MAX_AGE_MS {
        ArchiveState::Behind
    } else if omitted_keys > 0 {
        ArchiveState::Partial
    } else {
        ArchiveState::Ok
    };

    let newest_point = if has_point { Some(date::rfc3339(Wall(covers))) } else { None };
    // The last reason of a follower that has stopped would mislead.
    let stall = if now.abs_diff(reported) > MAX_AGE_MS { None } else { stall };
    ArchiveView { bucket, report: ArchiveReport { prefix, newest_point, stall, omitted_keys }, state }
}
