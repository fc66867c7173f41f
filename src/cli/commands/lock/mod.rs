//! `quorate lock`: runs a command while it holds a lock.

mod job;

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use super::atomic::atomic_failure;
use crate::cli::config;
use crate::cli::support::args::{ConnectionArgs, ObjectArgs};
use crate::cli::support::connect::client;
use crate::cli::support::object_io::object_id;
use crate::cli::support::output::{Exit, Failure, note, warn};
use crate::cli::support::signals::Signals;
use crate::env::Env;
use crate::kv::{BucketHandle, HandleError, LockGuard};
use crate::types::ObjectId;
use job::Job;

pub(super) const LOCK: &str = "\
The bucket must have mode=linearizable. The command finds its fencing token, which is higher than that of every earlier
holder, in QUORATE_FENCING_TOKEN. If the lock cannot be renewed, the command gets SIGTERM, and SIGKILL before the lock
expires. So do the processes that it started, unless stdin is a terminal.

The exit code is the command's, 7 if the lock stayed taken for the time in --wait, or 8 if it was lost.

Examples:
  quorate lock locks backup -- ./backup.sh
  quorate lock locks leader --ttl 30s -- ./scheduler
  quorate lock locks report --wait 0s -- ./report.sh      skip it if it is running";

#[derive(Args, Debug)]
pub(super) struct LockArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// Time after the last renewal at which the lock expires.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = config::duration)]
    ttl: Duration,
    /// Longest wait for a lock that is taken. Default: no limit.
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    reach: ConnectionArgs,
    /// The command and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(super) async fn lock(args: LockArgs) -> Result<(), Failure> {
    let (id, env) = (object_id(&args.object)?, Env::real());
    let guard = acquire(&id, &args, &env).await?;
    let ended = run(&args.command, &guard, &id, &env).await;
    let released = guard.release().await;
    let status = ended?;
    match released {
        Ok(()) => {}
        Err(HandleError::LockLost { .. }) => return Err(lost(&id, "before the command ended")),
        Err(error) => warn("warning:", &format!("cannot release {id}, so it may stay taken until it expires: {error}")),
    }
    // A shell reports death by a signal in the same way.
    match status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()) {
        0 => Ok(()),
        code => std::process::exit(code),
    }
}

async fn acquire(id: &ObjectId, args: &LockArgs, env: &Env) -> Result<LockGuard, Failure> {
    let failure = |error| match error {
        HandleError::Kv(error) => atomic_failure(id, &error),
        other => Failure::new(Exit::Failed, other.to_string(), ""),
    };
    let bucket = BucketHandle::new(client(&args.reach, |_| {})?, id.bucket.as_str()).map_err(failure)?;
    let (bucket, key) = (bucket.timeout(args.reach.timeout), String::from_utf8_lossy(id.key.as_bytes()));
    if let Some(guard) = bucket.try_lock(&key, args.ttl).await.map_err(failure)? {
        return Ok(guard);
    }
    let taken = || Failure::new(Exit::Condition, format!("the lock {id} is taken; the command was not run"), "");
    if args.wait == Some(Duration::ZERO) {
        return Err(taken());
    }
    note(&format!("waiting for the lock {id}"));
    let acquired = bucket.lock(&key, args.ttl);
    match args.wait {
        Some(wait) => env.timeout(wait, acquired).await.map_err(|_| taken())?,
        None => acquired.await,
    }
    .map_err(failure)
}

/// Runs the command until it ends, or stops it when the lock is about to be lost.
async fn run(command: &[OsString], guard: &LockGuard, id: &ObjectId, env: &Env) -> Result<ExitStatus, Failure> {
    let (mut signals, grace) = (Signals::for_terminal()?, guard.remaining() / 4);
    if grace.is_zero() {
        return Err(lost(id, "before the command started"));
    }
    let mut job = Job::start(command, guard.fencing_token())?;
    let mut expiring = pin!(guard.expiring(grace));
    loop {
        tokio::select! {
            biased;
            () = &mut expiring => break,
            status = job.wait() => return status,
            name = signals.next() => job.forward(name),
        }
    }
    job.signal(Signal::TERM);
    // Half of the time that is left, so that the command is gone before the lock expires.
    let _ = env.timeout(grace / 2, job.wait()).await;
    job.kill().await;
    Err(lost(id, "while the command ran, so the command was stopped"))
}

fn lost(id: &ObjectId, detail: &str) -> Failure {
    let next = "check `quorate status`; a longer --ttl outlasts longer outages";
    Failure::new(Exit::LockLost, format!("the lock {id} was lost {detail}"), next)
}
