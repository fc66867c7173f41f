//! Runs the transactions of this node's clients as one, if they share a key and so would wait for each other's locks.
//!
//! They stand in a line. The first runs the commands of those behind it too, as a pipeline would, and gives each its replies.
//! If that changes nothing because of a limit or a failure, each runs alone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::across_keys::{self, Conditions, Expiries};
use super::database::Database;
use super::failure::Failure;
use crate::datatypes::redis::{Program, Reply, Scope, find};
use crate::protocol::types::Bucket;
use crate::protocol::types::sync::Mutex;

/// Maximum size of the programs that run together, without the sources of scripts, and the size that an argument adds.
const MAX_BYTES: usize = 256 << 10;
const BYTES_PER_ARGUMENT: usize = 32;
/// Number of a program's keys by which others find its line.
const MAX_KEYS: usize = 32;

/// Time after which a member stops waiting for its turn, in case those before it wait for other keys.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// A member's replies, or `None` if it must run alone.
type Share = Option<Result<(Vec<Reply>, Arc<Expiries>), Failure>>;

type BucketKey = (Bytes, Bucket);

struct Member {
    program: Arc<Program>,
    /// The client's token. The first member's rights stand for all.
    secret: Option<Bytes>,
    share: oneshot::Sender<Share>,
}

#[derive(Default)]
struct Line {
    /// A fair lock, which the member has that runs a transaction.
    turn: tokio::sync::Mutex<()>,
    waiting: Mutex<VecDeque<Member>>,
}

/// The line of each key that a running or waiting program declares, and the number of those programs.
#[derive(Default)]
pub(super) struct Combiner(Mutex<BTreeMap<BucketKey, (Arc<Line>, usize)>>);

/// A program's place in a line.
struct Place<'a> {
    combiner: &'a Combiner,
    keys: Vec<BucketKey>,
    line: Arc<Line>,
    program: Arc<Program>,
}

impl Combiner {
    fn join(&self, bucket: &Bucket, member: Member) -> Place<'_> {
        let program = Arc::clone(&member.program);
        let keys = program.keys().filter(|key| !key.is_empty()).take(MAX_KEYS);
        let keys: Vec<_> = keys.map(|key| (key.clone(), bucket.clone())).collect();
        let mut lines = self.0.lock();
        let line = keys.iter().find_map(|key| lines.get(key)).map(|(line, _)| Arc::clone(line)).unwrap_or_default();
        for key in &keys {
            lines.entry(key.clone()).or_insert_with(|| (Arc::clone(&line), 0)).1 += 1;
        }
        line.waiting.lock().push_back(member);
        Place { combiner: self, keys, line, program }
    }
}

impl Place<'_> {
    /// Leaves the line, unless another member has taken this one's program.
    fn leave(&self) -> Option<Member> {
        let mut waiting = self.line.waiting.lock();
        let position = waiting.iter().position(|member| Arc::ptr_eq(&member.program, &self.program))?;
        waiting.remove(position)
    }

    /// Returns this member and those that can run with it, unless another has taken it.
    fn take_group(&self) -> Option<Vec<Member>> {
        let mut group = vec![self.leave()?];
        let mut bytes = size_of_program(&self.program);
        let mut waiting = self.line.waiting.lock();
        while let Some(next) = waiting.pop_front_if(|next| {
            bytes += size_of_program(&next.program);
            bytes <= MAX_BYTES && next.secret == group[0].secret && next.program.protocol == self.program.protocol
        }) {
            group.push(next);
        }
        Some(group)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.leave();
        let mut lines = self.combiner.0.lock();
        for key in &self.keys {
            let Some((_, count)) = lines.get_mut(key) else { continue };
            *count -= 1;
            if *count == 0 {
                lines.remove(key);
            }
        }
    }
}

fn size_of_program(program: &Program) -> usize {
    let size = |args: &Vec<Bytes>| {
        let is_script = args.first().and_then(|name| find(name)).is_some_and(|command| command.scope == Scope::Script);
        args.iter().skip(if is_script { 2 } else { 1 }).map(|arg| BYTES_PER_ARGUMENT + arg.len()).sum::<usize>()
    };
    program.commands.iter().map(size).sum()
}

/// Returns whether a program should stand in a line. One that only reads takes no lock, and a large one gains little.
pub(super) fn is_suitable(program: &Program) -> bool {
    !program.is_read_only() && size_of_program(program) <= MAX_BYTES / 2
}

/// Runs the program atomically, and returns a reply for each command.
pub(super) async fn run(database: &Database<'_>, program: &Program) -> Result<Vec<Reply>, Failure> {
    let server = database.server;
    let (share, mut shared) = oneshot::channel();
    let secret = database.client.details().secret.clone();
    let place = server.combiner.join(database.bucket, Member { program: Arc::new(program.clone()), secret, share });

    let share = tokio::select! {
        biased;
        share = &mut shared => share,
        turn = server.env.timeout(MAX_WAIT, place.line.turn.lock()) => {
            if let Some(group) = place.take_group() {
                run_group(database, group).await;
            }
            drop(turn);
            shared.await
        }
    };

    let stopped = |_| Failure::Unknown("the connection that ran the transaction was closed".into());
    let Some(result) = share.map_err(stopped)? else {
        drop(place);
        return across_keys::run(database, program, None, None).await;
    };
    let (replies, expiries) = result?;
    database.observe(program, |key| expiries.get(key).copied());
    Ok(replies)
}

async fn run_group(database: &Database<'_>, group: Vec<Member>) {
    let is_alone = group.len() == 1;
    let commands = group.iter().flat_map(|member| member.program.commands.clone()).collect();
    let program = Program { commands, ..*group[0].program };
    let conditions = if is_alone { Conditions::default() } else { Conditions::COMBINED };
    let must_part = |failure: &Failure| failure.may_pass_in_parts() || matches!(failure, Failure::TryAgain(_));
    match across_keys::run_unobserved(database, &program, conditions).await {
        Ok((replies, expiries)) => {
            let mut replies = replies.into_iter();
            let expiries = Arc::new(expiries);
            for Member { program, share, .. } in group {
                let own = replies.by_ref().take(program.commands.len()).collect();
                drop(share.send(Some(Ok((own, Arc::clone(&expiries))))));
            }
        }
        Err(failure) => {
            let share = (is_alone || !must_part(&failure)).then_some(Err(failure));
            group.into_iter().for_each(|member| drop(member.share.send(share.clone())));
        }
    }
}
