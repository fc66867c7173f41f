//! Client workloads: generated plans, and a runner that executes them against any [`Kv`] and records the history.
//!
//! [`Plan::generate`] is a pure function of its seed and options. The runner takes nodes and a clock as trait objects,
//! so it also works on real clusters. It never retries, so an unknown outcome remains a single operation.
//!
//! Each key family exercises a different case:
//!
//! - `blind-*`: blind PUTs of unique elements, which accumulate siblings.
//! - `set-*`: GET-union-PUT on a sorted list of elements.
//! - `hot`: read-modify-write and writes with cached contexts, all on one key.
//! - `gone-*`: like `hot`, plus deletes with a context.
//! - `latest-*`: blind and contextual writes in the `lww` bucket, if any. These are never deleted, because a winning
//!   tombstone is invisible to reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::batcher::Batcher;
use super::history::{Answered, Event, Invoke, Line, Recorder, Shown, Verb};
use crate::kv::{ContextToken, Error, FloorToken, Kv, Outcome, ReadAnswer, ReadOptions, WriteAnswer, WriteOptions};
use crate::kv::{SiblingView, Value};
use crate::platform::env::{Clock, Entropy};
use crate::protocol::causality::VersionVector;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// Prefix of the keys stored in the [`Runner::latest`] bucket.
const LWW_KEY_PREFIX: &str = "latest-";

/// Number of steps that a batching client takes at once.
const BATCH_STEPS: u32 = 20;

/// Parameters for generating a workload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// Number of clients.
    pub clients: u32,
    /// Number of nodes. Each step uses a random one.
    pub nodes: u32,
    /// Number of steps per client.
    pub steps: u32,
    /// Replication factor.
    pub n: u8,
    /// Whether to generate only levels with R + W > N.
    pub strict: bool,
    /// Whether to force R = W = 1.
    pub one: bool,
    /// Minimum W. Use 2 if a replica may lose acknowledged writes.
    pub least_w: u8,
    /// Minimum R. Use 2 if a single replica's copy may be untrustworthy.
    pub least_r: u8,
    /// Whether there are keys in the bucket of [`Runner::latest`].
    pub latest: bool,
    /// Mean time between two steps of a client.
    pub think: Duration,
}

/// Operation performed by a workload step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action {
    /// Read.
    Read,
    /// PUT without a context.
    Blind,
    /// GET, then PUT the returned elements plus a new one.
    Union,
    /// GET, then PUT a new value with the returned context.
    Modify,
    /// PUT with the client's cached context, or blind if it has none.
    Again,
    /// GET, then DELETE with the returned context.
    Delete,
}

/// One step of one client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// Delay before the step.
    pub think: Duration,
    /// Node to send the request to.
    pub node: u32,
    /// Key to operate on.
    pub key: String,
    /// Operation to perform.
    pub action: Action,
    /// The new element: unique in the plan.
    pub element: String,
    /// Number of replicas required for a read.
    pub r: u8,
    /// Number of replicas required for a write.
    pub w: u8,
}

/// All steps, by client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The steps of each client, in order.
    pub clients: Vec<Vec<Step>>,
}

impl Plan {
    /// Generates a plan deterministically from `seed` and `options`.
    #[must_use]
    pub fn generate(seed: u64, options: &Options) -> Self {
        let entropy = Entropy::seeded(seed);
        let client = |client| (0..options.steps).map(|number| step(&entropy, options, client, number)).collect();
        Self { clients: (0..options.clients).map(client).collect() }
    }
}

fn step(entropy: &Entropy, options: &Options, client: u32, number: u32) -> Step {
    let total = u64::from(options.clients) * u64::from(options.steps);
    // Each blind write adds a sibling and siblings are limited, so use enough keys to stay at about ten each.
    let blind = format!("blind-{}", entropy.below(1 + total / 30));
    let set = format!("set-{}", entropy.below(3));
    let gone = format!("gone-{}", entropy.below(4));
    let latest = || format!("{LWW_KEY_PREFIX}{}", entropy.below(4));
    let (key, action) = match entropy.below(if options.latest { 15 } else { 12 }) {
        0 | 1 => (blind, Action::Blind),
        2 => (blind, Action::Read),
        3 | 4 => (set, Action::Union),
        5 => (set, Action::Read),
        6 => ("hot".to_owned(), Action::Modify),
        7 => ("hot".to_owned(), Action::Again),
        8 => (gone, Action::Modify),
        9 => (gone, Action::Again),
        10 => (gone, Action::Delete),
        11 => (gone, Action::Read),
        12 => (latest(), Action::Blind),
        13 => (latest(), Action::Modify),
        _ => (latest(), Action::Read),
    };
    let n = u64::from(options.n);
    let least_w = u64::from(options.least_w).clamp(1, n);
    let w = least_w + entropy.below(n + 1 - least_w);
    let min = if options.strict { n + 1 - w } else { 1 }.max(u64::from(options.least_r)).clamp(1, n);
    let r = min + entropy.below(n + 1 - min);
    let (w, r) = if entropy.chance(0.6) { (n / 2 + 1, n / 2 + 1) } else { (w, r) };
    let (w, r) = if options.one { (1, 1) } else { (w, r) };
    Step {
        think: Duration::from_micros(entropy.below(1 + 2 * options.think.as_micros() as u64)),
        node: entropy.below(u64::from(options.nodes)) as u32,
        key,
        action,
        element: format!("e{client}.{number}"),
        r: r as u8,
        w: w as u8,
    }
}

/// Decoder for tokens that are opaque to clients. Implementations need the cluster secret.
pub trait Decode: Send + Sync {
    /// Decodes a context token, or returns `None` if it is invalid.
    fn context(&self, id: &ObjectId, token: &ContextToken) -> Option<VersionVector>;
    /// Decodes a floor token, or returns `None` if it is invalid.
    fn floor(&self, id: &ObjectId, token: &FloorToken) -> Option<VersionVector>;
}

/// Lookup of a node's current client API by index. Yields `None` while the node is down.
pub type Nodes = Arc<dyn Fn(u32) -> Option<Arc<dyn Kv>> + Send + Sync>;

/// Executor that runs plans and records their history.
#[derive(Clone)]
pub struct Runner {
    /// The cluster.
    pub nodes: Nodes,
    /// Decoder for the cluster's tokens.
    pub decode: Arc<dyn Decode>,
    /// The recorder's clock.
    pub clock: Arc<dyn Clock>,
    /// Recorder of the history.
    pub recorder: Arc<Recorder>,
    /// Bucket for all keys except `latest-*`.
    pub bucket: Bucket,
    /// Last-write-wins bucket for the `latest-*` keys, if any.
    pub latest: Option<Bucket>,
    /// Whether to send levels 1, 2 and 3 as `one`, `quorum` and `all`, which preserves quorum overlap when N is not 3.
    pub words: bool,
    /// Whether to use sloppy quorums. W = 1 is then sent as `any`, which a hint alone satisfies.
    pub sloppy: bool,
    /// Whether clients send the floor token from their last response for the key with every operation.
    pub sessions: bool,
    /// Each operation's deadline; the client itself gives up after twice this.
    pub timeout: Duration,
}

/// A client's latest context token for a key, and its decoded form.
type CachedContext = (ContextToken, Option<VersionVector>);

/// A client's latest context and floor tokens, by key.
#[derive(Default)]
struct ClientState {
    cached_contexts: BTreeMap<String, CachedContext>,
    floors: BTreeMap<String, FloorToken>,
}

impl Runner {
    /// Runs one client's steps in order.
    pub async fn client(&self, client: u32, steps: &[Step]) {
        let mut memory = ClientState::default();
        for step in steps {
            self.clock.sleep(step.think).await;
            self.take_step(client, step, &mut memory).await;
        }
    }

    /// Runs one client's steps in batches. Each position in a batch is a session, with a client number from 1,000 up.
    pub(super) async fn batching_client(&self, client: u32, steps: &[Step]) {
        let numbers = (0..BATCH_STEPS).map(|position| 1000 + client * BATCH_STEPS + position);
        let mut sessions: Vec<_> = numbers.map(|number| (number, ClientState::default())).collect();
        for batch in steps.chunks(sessions.len()) {
            self.clock.sleep(batch.iter().map(|step| step.think).sum()).await;
            let node = batch[0].node;
            let batcher: Arc<dyn Kv> = Arc::new(Batcher::new(Arc::clone(&self.nodes), node, Arc::clone(&self.clock)));
            let runner = Self { nodes: Arc::new(move |_| Some(Arc::clone(&batcher))), ..self.clone() };
            let batch: Vec<_> = batch.iter().map(|step| Step { node, ..step.clone() }).collect();
            let mut running = Vec::new();
            for (step, (number, memory)) in batch.iter().zip(&mut sessions) {
                running.push(runner.take_step(*number, step, memory));
            }
            join_all(running).await;
        }
    }

    async fn take_step(&self, client: u32, step: &Step, memory: &mut ClientState) {
        match step.action {
            Action::Read => drop(self.read(client, step, memory).await),
            Action::Blind => self.write(client, step, Some(step.element.clone()), None, memory).await,
            Action::Again => {
                let context = memory.cached_contexts.get(&step.key).cloned();
                self.write(client, step, Some(step.element.clone()), context, memory).await;
            }
            Action::Union | Action::Modify | Action::Delete => {
                let Some(answer) = self.read(client, step, memory).await else { return };
                let value = match step.action {
                    Action::Union => Some(union(&answer, &step.element)),
                    Action::Delete => None,
                    _ => Some(step.element.clone()),
                };
                self.write(client, step, value, memory.cached_contexts.get(&step.key).cloned(), memory).await;
            }
        }
    }

    /// Converts a replica count, chosen for N = 3, into a consistency level.
    fn level(&self, count: u8) -> Level {
        match count {
            1 if self.words => Level::One,
            2 if self.words => Level::Quorum,
            3 if self.words => Level::All,
            count => Level::Count(count),
        }
    }

    /// Returns the object ID for a workload key.
    #[must_use]
    pub fn id(&self, key: &str) -> ObjectId {
        ObjectId::new(self.bucket_of(key).clone(), Key::new(key.to_owned()).expect("plans have short keys"))
    }

    fn bucket_of(&self, key: &str) -> &Bucket {
        match &self.latest {
            Some(latest) if key.starts_with(LWW_KEY_PREFIX) => latest,
            _ => &self.bucket,
        }
    }

    /// Returns the keys that appear in the history so far.
    #[must_use]
    pub fn keys(&self) -> BTreeSet<String> {
        let key = |line: Line| if let Event::Invoke(invoke) = line.event { Some(invoke.key) } else { None };
        self.recorder.lines().into_iter().filter_map(key).collect()
    }

    /// Reads every key through each of `nodes` at R = `all(key)`. The `lost` checker examines these final reads.
    pub async fn last_reads(&self, client: u32, nodes: &[u32], all: impl Fn(&str) -> u8) {
        for key in self.keys() {
            for &node in nodes {
                let step = Step {
                    think: Duration::ZERO,
                    node,
                    key: key.clone(),
                    action: Action::Read,
                    element: String::new(),
                    r: all(&key),
                    w: 0,
                };
                self.get(client, &step, true, &mut ClientState::default()).await;
            }
        }
    }

    async fn read(&self, client: u32, step: &Step, memory: &mut ClientState) -> Option<ReadAnswer> {
        self.get(client, step, false, memory).await
    }

    async fn get(&self, client: u32, step: &Step, last: bool, memory: &mut ClientState) -> Option<ReadAnswer> {
        let id = self.id(&step.key);
        let invoke = Invoke { level: step.r, last, ..self.invoke(client, step, Verb::Get) };
        let op = self.recorder.invoke(self.now(), invoke);
        // Final reads specify the exact number of remaining owners.
        let r = if last { Level::Count(step.r) } else { self.level(step.r) };
        let floor = if self.sessions { memory.floors.get(&step.key).cloned() } else { None };
        // Final reads are strict, because the data must have reached its owners.
        let options =
            ReadOptions { r, timeout: self.timeout, sloppy: self.sloppy && !last, floor, ..ReadOptions::default() };
        let requested_id = id.clone();
        let result = self.call_node(step.node, |kv| async move { kv.get(requested_id, options).await }).await;
        match result {
            Ok(answer) => {
                let context = self.decode.context(&id, &answer.context);
                memory.cached_contexts.insert(step.key.clone(), (answer.context.clone(), context.clone()));
                memory.floors.insert(step.key.clone(), answer.floor.clone());
                let seen = self.decode.floor(&id, &answer.floor);
                let shown = shown(&answer.siblings);
                self.recorder.end(self.now(), op, Event::Ok(Answered { dot: None, context, seen, shown }));
                Some(answer)
            }
            Err(error) => {
                self.recorder.end(self.now(), op, Event::Fail { error: error.detail });
                None
            }
        }
    }

    async fn write(
        &self,
        client: u32,
        step: &Step,
        value: Option<String>,
        context: Option<CachedContext>,
        memory: &mut ClientState,
    ) {
        let id = self.id(&step.key);
        let verb = if value.is_some() { Verb::Put } else { Verb::Delete };
        let (token, vector) = context.map_or((None, None), |(token, vector)| (Some(token), vector));
        let invoke = Invoke { value: value.clone(), context: vector, ..self.invoke(client, step, verb) };
        let op = self.recorder.invoke(self.now(), invoke);
        let w = if self.sloppy && step.w == 1 { Level::Any } else { self.level(step.w) };
        let timeout = self.timeout;
        let sloppy = self.sloppy;
        let floor = if self.sessions { memory.floors.get(&step.key).cloned() } else { None };
        let options = WriteOptions { w, timeout, context: token, sloppy, floor, ..WriteOptions::default() };
        let requested_id = id.clone();
        let result = self
            .call_node(step.node, |kv| async move {
                match value {
                    Some(value) => kv.put(requested_id, Value::from(value), options).await,
                    None => kv.delete(requested_id, options).await,
                }
            })
            .await;
        let event = match result {
            Ok(answer) => {
                let answered = self.decode_write_response(&id, &answer);
                memory.floors.insert(step.key.clone(), answer.floor.clone());
                match (&answer.context, &answered.context) {
                    (Some(token), vector) => {
                        drop(memory.cached_contexts.insert(step.key.clone(), (token.clone(), vector.clone())))
                    }
                    // The cached context is outdated and no new one was returned, so the next write is blind.
                    (None, _) => drop(memory.cached_contexts.remove(&step.key)),
                }
                Event::Ok(answered)
            }
            Err(error) => {
                memory.cached_contexts.remove(&step.key);
                if error.outcome == Outcome::NotApplied {
                    Event::Fail { error: error.detail }
                } else {
                    Event::Info { error: error.detail }
                }
            }
        };
        self.recorder.end(self.now(), op, event);
    }

    /// Converts a write response for the history. The write's dot is the newest in the object's version vector, since a
    /// new dot exceeds all earlier ones. A replayed response does not reveal the dot.
    fn decode_write_response(&self, id: &ObjectId, answer: &WriteAnswer) -> Answered {
        let seen = self.decode.floor(id, &answer.floor);
        let newest = seen.as_ref().and_then(|seen| seen.iter().max_by_key(|dot| dot.stamp));
        Answered {
            dot: if answer.replayed { None } else { newest },
            context: answer.context.as_ref().and_then(|token| self.decode.context(id, token)),
            seen,
            shown: answer.siblings.as_deref().map(shown).unwrap_or_default(),
        }
    }

    async fn call_node<T, F>(&self, node: u32, what: impl FnOnce(Arc<dyn Kv>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        use crate::kv::ErrorCode::Unreachable;
        let Some(kv) = (self.nodes)(node) else {
            return Err(Error::refused(Unreachable, "the node is not running"));
        };
        tokio::select! {
            biased;
            result = what(kv) => result,
            () = self.clock.sleep(self.timeout * 2) => {
                Err(Error::new(Unreachable, Outcome::Unknown, "the client timed out"))
            }
        }
    }

    fn invoke(&self, client: u32, step: &Step, verb: Verb) -> Invoke {
        Invoke {
            client,
            node: step.node,
            bucket: self.bucket_of(&step.key).to_string(),
            key: step.key.clone(),
            verb,
            level: step.w,
            value: None,
            context: None,
            overwrite: false,
            expires: false,
            last: false,
        }
    }

    fn now(&self) -> u64 {
        self.clock.now().0
    }
}

fn text(value: &Value) -> String {
    String::from_utf8_lossy(&value.bytes).into_owned()
}

fn shown(siblings: &[SiblingView]) -> Vec<Shown> {
    siblings.iter().map(|view| Shown { dot: view.dot, value: view.value.as_ref().map(text) }).collect()
}

/// Returns the elements read plus `element`, as a sorted, comma-separated list.
fn union(answer: &ReadAnswer, element: &str) -> String {
    let values: Vec<String> = answer.siblings.iter().filter_map(|view| view.value.as_ref()).map(text).collect();
    let elements: BTreeSet<&str> = values.iter().flat_map(|value| value.split(',')).chain([element]).collect();
    elements.into_iter().collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;
