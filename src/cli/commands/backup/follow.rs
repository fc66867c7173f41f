//! `quorate backup follow`: runs a [`Follower`] until a signal, and exports the age of its newest point.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::DEFAULT_RETRY;
use super::original::ArchivedBucket;
use crate::cli::backup::archive::{ArchiveError, FollowOptions, Follower};
use crate::cli::backup::{BackupError, Repository};
use crate::cli::commands::bucket::parse_bucket;
use crate::cli::commands::index::BucketIndexes;
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::output::{Exit, Failure, note, warn};
use crate::cli::support::signals::Signals;
use crate::client::{Client, is_worth_retrying};
use crate::platform::env::Env;
use crate::protocol::types::{Bucket, Wall, parse};

pub(super) const HELP: &str = "\
Stores the bucket's keys, and then its changes after every interval, for `restore --at` and `undo`. The bucket needs
changes=true. It runs until it is stopped, waits out outages, and continues where it was after a restart. Several
followers may share a URL. With tokens, it needs --read on the bucket.

Examples:
  quorate backup follow s3://backups/shop --bucket orders
  quorate backup follow file:///mnt/backups --bucket orders --keep 30d --metrics-listen 127.0.0.1:7409";

const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The longest wait for a last point after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SCRAPES: usize = 16;

#[derive(Args, Debug)]
pub(super) struct FollowArgs {
    /// The location of the backups: s3://BUCKET/PREFIX or file:///PATH.
    url: String,
    /// The bucket.
    #[arg(long)]
    bucket: String,
    /// Time between restore points, from 100ms to 30s.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse::duration)]
    interval: Duration,
    /// Keep restore points for at least this long.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse::duration)]
    keep: Duration,
    /// Store only the keys with this prefix. Each prefix needs its own URL.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Serve the age of the newest restore point to Prometheus on this address.
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn follow(args: FollowArgs) -> Result<(), Failure> {
    let FollowArgs { url, bucket, interval, keep, prefix, metrics_listen, connection } = args;
    if !(MIN_INTERVAL..=MAX_INTERVAL).contains(&interval) || keep < 10 * interval {
        let text = "--interval must be 100ms to 30s, and --keep at least ten intervals";
        return Err(Failure::new(Exit::Usage, text, "`quorate backup follow --help`"));
    }
    let options = FollowOptions { bucket: parse_bucket(&bucket)?, prefix, interval, keep };
    let env = Env::real();
    let mut signals = Signals::for_server()?;
    let newest_point = Cell::new(None);
    let metrics =
        serve_metrics(metrics_listen, &env, || metrics_text(&options.bucket, newest_point.get(), env.clock.wall()));
    let stop = CancellationToken::new();
    let archiving = Box::pin(archive(&url, &options, connection, &env, &newest_point, &stop));
    let stopping = async {
        signals.next().await;
        stop.cancel();
        let _second_signal = env.timeout(STOP_TIMEOUT, signals.next()).await;
        warn("warning:", "stopped without a last restore point; the next start continues from the newest segment");
    };
    tokio::select! {
        biased;
        () = stopping => Ok(()),
        Err(failure) = metrics => Err(failure),
        result = archiving => result,
    }
}

/// Follows the feed until it has a point from after `stop`. Fails only on a mistake in the set-up, before the first success.
async fn archive(
    url: &str,
    options: &FollowOptions,
    mut connection: ConnectionArgs,
    env: &Env,
    newest_point: &Cell<Option<Wall>>,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let repository = Repository::open_or_create(url.parse()?, DEFAULT_RETRY).await?;
    let mut follower = Follower::new(env.clone(), Arc::new(repository), options.clone());
    let mut cluster = client(&connection, |_| {})?;
    let mut described = None;
    let mut has_succeeded = false;
    let mut next_warning = env.clock.now();
    let mut has_warned = false;
    let mut stopped_at = None;
    loop {
        let stepped = match describe(&cluster, &options.bucket, &mut described).await {
            Ok(bucket) => follower.step(&cluster, &bucket).await,
            Err(error) => Err(error),
        };
        follower.notes.drain(..).for_each(|text| note(&text));
        newest_point.set(follower.newest_point());
        let pause = match stepped {
            Ok(pause) => {
                has_succeeded = true;
                if std::mem::take(&mut has_warned) {
                    note("following again");
                }
                pause
            }
            Err(error) if !has_succeeded && !may_pass(&error) => return Err(error.into()),
            Err(error) => {
                if next_warning <= env.clock.now() {
                    next_warning = env.clock.now() + WARNING_INTERVAL;
                    has_warned = true;
                    warn("warning:", &format!("{error}; retrying"));
                }
                // The node may be cut off or have a wrong clock, and the token may have been replaced.
                connection.endpoints.rotate_left(1);
                cluster = client(&connection, |_| {}).unwrap_or(cluster);
                described = None;
                RETRY_DELAY.min(options.interval)
            }
        };
        if stopped_at.is_some() {
            if follower.newest_point() >= stopped_at {
                return Ok(());
            }
            env.clock.sleep(pause.min(MIN_INTERVAL)).await;
        } else if stop.is_cancelled() || env.timeout(pause, stop.cancelled()).await.is_ok() {
            stopped_at = Some(env.clock.wall());
            follower.finish();
        }
    }
}

fn may_pass(error: &BackupError) -> bool {
    match error {
        BackupError::Cluster(error) => is_worth_retrying(error),
        other => matches!(other, BackupError::Archive(ArchiveError::ClockSkew(_))),
    }
}

/// Returns the bucket's settings and indexes. Only a new layout changes the indexes, and listing them asks every member.
async fn describe(
    client: &Client,
    bucket: &Bucket,
    known: &mut Option<ArchivedBucket>,
) -> Result<serde_json::Value, BackupError> {
    let settings = client.bucket_details(bucket, SETTINGS_TIMEOUT).await?;
    let indexes = match known.take() {
        Some(known) if known.settings.view.layout == settings.view.layout => known.indexes,
        _ => BucketIndexes::new(client, bucket, SETTINGS_TIMEOUT).definitions().await?,
    };
    Ok(serde_json::json!(known.insert(ArchivedBucket { settings, indexes })))
}

fn metrics_text(bucket: &Bucket, newest_point: Option<Wall>, now: Wall) -> String {
    const NAME: &str = "quorate_archive_point_age_seconds";
    // A clock that was set back must not hide an old point.
    let age =
        newest_point.map_or_else(|| "+Inf".to_owned(), |covers| (now.0.abs_diff(covers.0) as f64 / 1e3).to_string());
    format!(
        "# HELP {NAME} Age of the newest restore point.\n# TYPE {NAME} gauge\n{NAME}{{bucket=\"{bucket}\"}} {age}\n"
    )
}

/// Answers every HTTP request with `text`. Returns at once if there is no address.
async fn serve_metrics(address: Option<SocketAddr>, env: &Env, text: impl Fn() -> String) -> Result<(), Failure> {
    let Some(address) = address else { return Ok(()) };
    let failed = |error| {
        Failure::new(Exit::Failed, format!("cannot listen on {address}: {error}"), "choose another --metrics-listen")
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    note(&format!("serving metrics on http://{}/metrics", listener.local_addr().map_err(failed)?));
    let respond = |_| {
        std::future::ready(http::Response::builder().header("content-type", "text/plain; version=0.0.4").body(text()))
    };
    let sockets = stream::poll_fn(|context| listener.poll_accept(context).map(Some));
    let served = sockets.for_each_concurrent(MAX_SCRAPES, async |accepted| {
        let Ok((socket, _)) = accepted else { return env.clock.sleep(RETRY_DELAY).await };
        let connection =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), service_fn(respond));
        let _scraper_retries = env.timeout(SCRAPE_TIMEOUT, connection).await;
    });
    served.await;
    Ok(())
}
