//! `quorate backup restore --at`: writes one point of an archive into a bucket.

use futures_util::{TryStreamExt, stream};

use super::load::{Batcher, loader};
use super::points::{describe, original_at, row_of};
use super::progress::with_progress;
use super::restore_args::RestoreArgs;
use super::restore_buckets::{FailedBuckets, restore_all};
use super::target::Target;
use crate::cli::backup::archive::{ArchiveError, Catalog, KeyState, Moment, Point, Replay};
use crate::cli::backup::{BackupError, Meter, Repository};
use crate::cli::commands::dev::ScratchDir;
use crate::cli::commands::import::{Limits, Loader, OnExisting, Progress, Totals};
use crate::cli::support::output::{Failure, note, warn};
use crate::client::Client;
use crate::kv::Transactions;
use crate::kv::admin::BucketView;
use crate::kv::wire::date::rfc3339;
use crate::node::open_scratch_storage;
use crate::platform::env::Env;
use crate::protocol::types::Bucket;

pub(super) async fn restore_at(
    client: &Client,
    repository: &Repository,
    args: &RestoreArgs,
    moment: Moment,
    source: &Bucket,
    into: &Bucket,
) -> Result<(), Failure> {
    let catalog = Catalog::of_bucket(repository, source, args.chain.as_deref()).await?;
    let point = catalog.point_before(source, moment)?;
    let own_cluster = client.status().await.ok().and_then(|status| status.cluster);
    catalog.check_cluster(&point, own_cluster.as_deref())?;
    if let (Moment::At(time), false) = (moment, args.accept_gap) {
        point.check_near(time)?;
    }
    note(&format!("the restore point has {}", describe(&point)));

    // `10m ago` and `latest` would mean another point in the next run, which could mix the two.
    let restored = Box::pin(restore_point(client, repository, args, &catalog, point, into)).await;
    restored.map_err(|failure| {
        let next = format!("{}; to get the same point, use --at {}", failure.next, rfc3339(point.ends));
        Failure { next, ..failure }
    })
}

async fn restore_point(
    client: &Client,
    repository: &Repository,
    args: &RestoreArgs,
    catalog: &Catalog,
    point: Point<'_>,
    into: &Bucket,
) -> Result<(), Failure> {
    if point.header(repository).await?.transactions() == Transactions::Unchecked && !args.accept_partial_transactions {
        return Err(ArchiveError::UncheckedTransactions.into());
    }
    let (original, prefix) = original_at(repository, &point, &args.prefix).await?;
    let target = Target { client, original, bucket: into.clone() };
    let mut failed = FailedBuckets::new(client, args);
    failed.check(&target).await?;

    let scratch = ScratchDir::new("quorate-archive")?;
    let storage = open_scratch_storage(&scratch.path().join("rows")).map_err(BackupError::Local)?;
    let replay = Replay { repository, storage: &*storage, prefix: &prefix, meter: &Meter::default() };
    let mut states = with_progress("download", replay.meter, replay.contents(&point)).await?.peekable();
    if let Some(Moment::Latest) = args.at {
        for (from, to) in catalog.chains.iter().rev().filter_map(|chain| catalog.interruption_before(chain)) {
            let interrupted = ArchiveError::Interrupted { from, to };
            if states.peek().is_none() {
                return Err(interrupted.into());
            }
            warn("note:", &format!("{interrupted}; --at {} has the keys from before", rfc3339(from)));
        }
    }
    let load = async |target: &Target<'_>, view: &BucketView| load(args, &mut states, target, view).await;
    Box::pin(restore_all(args, &[target], failed, Some(&point), load)).await
}

async fn load(
    args: &RestoreArgs,
    states: &mut impl Iterator<Item = Result<KeyState, BackupError>>,
    target: &Target<'_>,
    view: &BucketView,
) -> Result<Totals, Failure> {
    let env = Env::real();
    let progress = Progress::for_restore();
    let loader = Loader {
        on_existing: OnExisting::of_restore(args.overwrite),
        ..loader(target, args.repository.retry_for, &env, &progress)
    };
    let limits = Limits::of(view);
    let mut batcher = Batcher::default();
    let mut states = states.fuse();
    let mut next_batch = || {
        for state in &mut states {
            let mut state = state?;
            let key = state.key.clone();
            let now = env.clock.wall();
            state.remove_expired(now);
            if state.values.is_empty() {
                progress.add_expired();
                continue;
            }
            let row = row_of(state, &target.original, &limits, now)
                .inspect_err(|reason| progress.reject_key(0, &key, reason));
            if let Some(full) = row.ok().and_then(|row| batcher.push(row)) {
                return Ok(Some(full));
            }
        }
        Ok::<_, BackupError>(batcher.take())
    };
    let batches = stream::iter(std::iter::from_fn(|| next_batch().transpose()));
    let stored =
        batches.try_for_each_concurrent(usize::from(args.concurrency), async |batch| Ok(loader.store(batch).await?));
    tokio::select! {
        biased;
        stored = stored => stored?,
        never = progress.show(&env) => match never {},
    }
    Ok(progress.finish())
}
