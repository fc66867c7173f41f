//! `quorate lock`: runs a command while it holds a lock.

mod descendants;
mod job;
mod relay;
mod supervisor;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use super::atomic::atomic_failure;
use crate::cli::config;
use crate::cli::support::args::{ConnectionArgs, ObjectArgs};
use crate::cli::support::connect::client;
use crate::cli::support::object_io::object_id;
use crate::cli::support::output::{Exit, Failure, note, warn};
use crate::kv::{BucketHandle, HandleError, LockGuard};
use crate::platform::env::Env;
use crate::protocol::types::ObjectId;
use job::Job;
use relay::Relay;
pub(in crate::cli) use supervisor::{SUPERVISOR, supervise};

pub(super) const LOCK: &str = "\
The bucket must have mode=linearizable. The command finds its fencing token, which is higher than that of every earlier
holder, in QUORATE_FENCING_TOKEN. The lock is held until the command and every process that it started have ended.
Those that outlive the command get SIGTERM, and SIGKILL after --grace. If the lock cannot be renewed, all get SIGTERM,
and SIGKILL before it expires.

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
    /// Time that the command's other processes get to end after it, while the lock is still held.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = config::duration)]
    grace: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The command and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(super) async fn lock(args: LockArgs) -> Result<(), Failure> {
    let id = object_id(&args.object)?;
    let env = Env::real();
    let guard = acquire(&id, &args, &env).await?;
    let ended = run(&args, &guard, &id, &env).await;
    let released = guard.release().await;
    let Ended { code, was_interrupted } = ended?;
    match released {
        Ok(()) => {}
        Err(HandleError::LockLost { .. }) => return Err(lost(&id, "before the command ended")),
        Err(error) => warn("warning:", &format!("cannot release {id}, so it may stay taken until it expires: {error}")),
    }
    if was_interrupted && code == 128 + Signal::INT.as_raw() {
        // A shell leaves its loop only if the signal itself ends this process. `exec` removes the handler.
        let _ = std::process::Command::new("/bin/sh").args(["-c", "kill -INT $$"]).exec();
    }
    if code == 0 { Ok(()) } else { std::process::exit(code) }
}

async fn acquire(id: &ObjectId, args: &LockArgs, env: &Env) -> Result<LockGuard, Failure> {
    let failure = |error| match error {
        HandleError::Kv(error) => atomic_failure(id, &error),
        other => Failure::general(other.to_string(), ""),
    };
    let bucket = BucketHandle::new(client(&args.connection)?, id.bucket.as_str()).map_err(failure)?;
    let bucket = bucket.timeout(args.connection.timeout);
    let key = String::from_utf8_lossy(id.key.as_bytes());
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

struct Ended {
    code: i32,
    /// Whether this process received SIGINT.
    was_interrupted: bool,
}

/// Runs the command until it and its descendants have ended, or stops them when the lock is about to be lost.
async fn run(args: &LockArgs, guard: &LockGuard, id: &ObjectId, env: &Env) -> Result<Ended, Failure> {
    let mut signals = Relay::listen()?;
    let margin = guard.remaining() / 4;
    // Half of the margin, so that the processes are gone before the lock expires.
    let mut job = Job::start(&args.command, guard.fencing_token(), args.grace, margin / 2)
        .map_err(|error| Failure::general(format!("cannot start {SUPERVISOR}: {error}"), ""))?;
    let mut expiring = pin!(guard.expiring(margin));
    let mut run_until = None;
    let mut was_interrupted = false;
    loop {
        let now = env.clock.now();
        let time = guard.remaining().saturating_sub(margin);
        // The supervisor may have stopped the command, even if a late renewal has succeeded since.
        if time.is_zero() || run_until.is_some_and(|until| until <= now) {
            break;
        }
        job.run_for(time);
        let until = *run_until.insert(now + time);
        tokio::select! {
            biased;
            () = &mut expiring => break,
            code = job.wait(env) => match code {
                _ if until <= env.clock.now() => break,
                Some(code) => return Ok(Ended { code, was_interrupted }),
                None => return Err(Failure::general(format!("{SUPERVISOR} was killed, and so was the command"), "")),
            },
            signal = signals.next() => {
                was_interrupted |= signal == Signal::INT;
                job.forward(signal);
            }
            () = env.clock.sleep((margin / 4).min(time / 2)) => {}
        }
    }
    if run_until.is_none() {
        return Err(lost(id, "before the command started"));
    }
    job.run_for(Duration::ZERO);
    if env.timeout(margin / 4 * 3, job.wait(env)).await.is_err() && env.timeout(margin, job.kill(env)).await.is_err() {
        return Err(lost(id, "while the command ran, and some of its processes cannot be killed"));
    }
    Err(lost(id, "while the command ran, so the command was stopped"))
}

fn lost(id: &ObjectId, detail: &str) -> Failure {
    let next = "check `quorate status` and the bucket's max_rate; a longer --ttl outlasts longer outages";
    Failure::new(Exit::LockLost, format!("the lock {id} was lost {detail}"), next)
}
