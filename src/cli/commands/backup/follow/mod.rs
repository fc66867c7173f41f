//! `quorate backup follow`: archives one bucket or all of them, until a signal.

mod bucket;
mod discovery;
mod metrics;
mod monitor;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tokio::signal::unix::SignalKind;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::monitor::{Board, Health};
use super::DEFAULT_RETRY;
use crate::cli::backup::Repository;
use crate::cli::daemon::log_queue;
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, note, set_stderr_queue, warn};
use crate::cli::support::signals::{Signals, listen_for};
use crate::client::Client;
use crate::platform::env::Env;
use crate::protocol::types::parse;

pub(super) const HELP: &str = "\
Stores a bucket's keys, and then its changes after every interval, for `restore --at` and `undo`. The bucket needs
changes=true. It runs until it is stopped, waits out outages, and continues where it was after a restart. It exits if
the store rejects its credentials. Several followers may share a URL. With tokens, it needs --read on each bucket.

Examples:
  quorate backup follow s3://backups/shop --all-buckets
  quorate backup follow file:///mnt/backups --bucket orders --keep 30d --metrics-listen 127.0.0.1:7409";

const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest wait for a last point after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of buckets that have a page in memory at once.
const MAX_STEPS: usize = 16;

#[derive(Args, Debug)]
pub(super) struct FollowArgs {
    /// The location of the backups: s3://BUCKET/PREFIX or file:///PATH.
    url: String,
    /// The bucket.
    #[arg(long, required_unless_present = "all_buckets")]
    bucket: Option<String>,
    /// Archive every bucket with changes=true, including those that get it later.
    #[arg(long, conflicts_with = "bucket")]
    all_buckets: bool,
    /// Time between restore points, from 100ms to 30s.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse::duration)]
    interval: Duration,
    /// Keep restore points for at least this long, or for the longer time that the archive records.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse::duration)]
    keep: Duration,
    /// Apply --keep even if the archive records a longer time. This deletes older restore points.
    #[arg(long, requires = "keep")]
    shorten_keep: bool,
    /// Store only the keys with this prefix. Each prefix needs its own URL.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Serve the health of the archives to Prometheus on this address.
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The parts that the followers of all buckets share.
struct Shared<'a> {
    env: &'a Env,
    args: &'a FollowArgs,
    board: &'a Board,
    stop: &'a CancellationToken,
    repository: Arc<Repository>,
    steps: Semaphore,
}

/// A client that can move on to the next endpoint.
#[derive(Clone)]
struct Endpoints {
    connection: ConnectionArgs,
    client: Client,
}

impl Endpoints {
    /// Connects again, because the node may be cut off or have a wrong clock, and the token may have been replaced.
    fn rotate(&mut self) {
        self.connection.endpoints.rotate_left(1);
        if let Ok(client) = client(&self.connection) {
            self.client = client;
        }
    }
}

pub(super) async fn follow(args: FollowArgs) -> Result<(), Failure> {
    if !(MIN_INTERVAL..=MAX_INTERVAL).contains(&args.interval) || args.keep < 10 * args.interval {
        let text = "--interval must be 100ms to 30s, and --keep at least ten intervals";
        return Err(Failure::usage(text, "`quorate backup follow --help`"));
    }
    let only = args.bucket.as_deref().map(parse_bucket).transpose()?;
    set_stderr_queue(Some(log_queue::start()));
    let env = Env::real();
    let mut signals = Signals::for_server()?;
    let mut hangups = listen_for(SignalKind::hangup())?;
    let stop = CancellationToken::new();

    // The bucket has an infinite age while the store is being opened.
    let board = Board::new(only.iter().map(|bucket| (bucket.to_string(), Health::default())).collect());
    let metrics = metrics::serve(args.metrics_listen, &env, || metrics::text(&board.borrow(), env.clock.wall()));

    let archiving = async {
        let repository = Arc::new(Repository::open_or_create(args.url.parse()?, DEFAULT_RETRY).await?);
        let endpoints = Endpoints { connection: args.connection.clone(), client: client(&args.connection)? };
        let shared =
            Shared { env: &env, args: &args, board: &board, stop: &stop, repository, steps: Semaphore::new(MAX_STEPS) };
        match &only {
            Some(bucket) => bucket::follow(&shared, bucket, endpoints).await,
            None => discovery::follow_all(&shared, endpoints).await,
        }
    };
    let stopping = async {
        loop {
            tokio::select! {
                biased;
                _ = signals.next() => break,
                // To systemd, an exit at SIGHUP is a clean one, which `Restart=on-failure` leaves stopped.
                Some(()) = hangups.recv() => note("ignoring SIGHUP; SIGTERM stops the follower"),
            }
        }
        stop.cancel();
        let _second_signal = env.timeout(STOP_TIMEOUT, signals.next()).await;
        warn("warning:", "stopped without a last restore point; the next start continues from the newest segment");
    };
    tokio::select! {
        biased;
        () = stopping => Ok(()),
        Err(failure) = metrics => Err(failure),
        result = Box::pin(archiving) => result,
    }
}
