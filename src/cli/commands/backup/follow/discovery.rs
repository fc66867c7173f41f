//! `--all-buckets`: finds the buckets that have a change feed, and follows each.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;

use super::monitor::Monitor;
use super::{Endpoints, RETRY_DELAY, SETTINGS_TIMEOUT, Shared, bucket};
use crate::cli::backup::BackupError;
use crate::cli::support::output::{Failure, note};
use crate::client::is_worth_retrying;
use crate::kv::Error;
use crate::kv::admin::BucketView;
use crate::kv::admin::archives::Stall;
use crate::protocol::types::Bucket;

/// The name under which the metrics show that new buckets cannot be found.
const UNKNOWN_BUCKETS: &str = "*";

pub(super) async fn follow_all(shared: &Shared<'_>, endpoints: Endpoints) -> Result<(), Failure> {
    let followed = RefCell::new(BTreeSet::new());
    let (found, mut arrivals) = mpsc::channel(1);
    let discovery = Discovery { shared, endpoints, followed: &followed, without_feed: BTreeMap::new(), found };
    let mut discovery = Box::pin(discovery.run());
    let mut followers = FuturesUnordered::new();
    let follow = async |bucket: Bucket, endpoints| {
        let result = bucket::follow(shared, &bucket, endpoints).await;
        followed.borrow_mut().remove(&bucket);
        result
    };

    loop {
        tokio::select! {
            biased;
            () = shared.stop.cancelled() => break,
            Some((bucket, endpoints)) = arrivals.recv() => followers.push(follow(bucket, endpoints)),
            Some(result) = followers.next() => result?,
            error = &mut discovery => return Err(BackupError::Cluster(error).into()),
        }
    }
    while let Some(result) = followers.next().await {
        result?;
    }
    Ok(())
}

struct Discovery<'a> {
    shared: &'a Shared<'a>,
    endpoints: Endpoints,
    followed: &'a RefCell<BTreeSet<Bucket>>,
    /// The listed settings of the buckets that had no feed. They include the layout's version, which a new feed raises.
    without_feed: BTreeMap<Bucket, BucketView>,
    found: mpsc::Sender<(Bucket, Endpoints)>,
}

impl Discovery<'_> {
    /// Returns only for a mistake in the set-up, before the first success.
    async fn run(mut self) -> Error {
        let Shared { env, board, args, .. } = *self.shared;
        let mut has_succeeded = false;
        let mut failing = None;
        loop {
            match self.poll().await {
                Ok(()) => {
                    if !has_succeeded && self.followed.borrow().is_empty() {
                        note("no bucket that this command may read has changes=true; waiting for one");
                    }
                    has_succeeded = true;
                    failing = None;
                }
                Err(error) if !has_succeeded && !is_worth_retrying(&error) => return error,
                Err(error) => {
                    let monitor = failing.get_or_insert_with(|| Monitor::new(env, board, UNKNOWN_BUCKETS));
                    monitor.stall(Stall::Cluster, &format!("cannot look for new buckets: {error}; retrying"));
                    self.endpoints.rotate();
                }
            }
            env.clock.sleep(args.interval.max(RETRY_DELAY)).await;
        }
    }

    async fn poll(&mut self) -> Result<(), Error> {
        let client = self.endpoints.client.clone();
        let listed = client.buckets(SETTINGS_TIMEOUT).await?.buckets;
        let known = std::mem::take(&mut self.without_feed);
        let mut result = Ok(());
        for view in listed {
            // No URL can name these two.
            let Some(bucket) = Bucket::new(&view.bucket).ok().filter(|name| !matches!(name.as_str(), "." | ".."))
            else {
                continue;
            };
            if self.followed.borrow().contains(&bucket) {
                continue;
            }
            if known.get(&bucket) == Some(&view) {
                self.without_feed.insert(bucket, view);
                continue;
            }

            match client.bucket_details(&bucket, SETTINGS_TIMEOUT).await {
                Ok(details) if details.changes => {
                    self.followed.borrow_mut().insert(bucket.clone());
                    let _command_may_stop = self.found.send((bucket, self.endpoints.clone())).await;
                }
                Ok(details) => drop(self.without_feed.insert(bucket, details.view)),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}
