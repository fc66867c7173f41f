//! Clients that all use one key of a bucket at the same moment, with random requests.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::Update;
use quorate::listing::ListOptions;
use quorate::options::{Lifetime, ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::Entropy;
use quorate::transactions::TransactionRequest;
use quorate::{Error, ErrorCode, Kv, Level, Outcome};
use serde_json::{Value, json};

use crate::sweep::{pick, up_to};
use crate::world::{World, id};

/// Longer than any step of a clock.
const DAY: Lifetime = Lifetime::For(Duration::from_secs(24 * 3600));

/// The clients of one bucket.
pub(super) struct Clients<'a> {
    pub(super) world: &'a World,
    pub(super) entropy: &'a Entropy,
    pub(super) bucket: &'a str,
    pub(super) settings: &'a Value,
    pub(super) levels: &'a [Level],
    /// Whether some writes are retries whose first attempt never arrived.
    pub(super) has_retries: bool,
}

impl Clients<'_> {
    /// Sends concurrent writes through the ready nodes. Fails if one does, or if an earlier value is left (I-REPLACE).
    pub(super) async fn round(&self, round: usize) -> Result<(), String> {
        let count = pick(self.entropy, &[3, 8]);
        let names: BTreeSet<_> = (0..count).map(|client| format!("{round}.{client}")).collect();
        let writes = names.iter().zip(round..).map(async |(name, turn)| {
            let longest = Duration::from_millis(pick(self.entropy, &[1, 10]));
            self.world.time.sleep(up_to(self.entropy, longest)).await;
            self.through_ready_node(turn, async |kv| self.write(kv, name).await).await
        });
        let replaced = join_all(writes).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        if !replaced.contains(&true) {
            return Ok(());
        }

        let store = self.settings["backing"].as_str().unwrap_or(self.bucket);
        let read = self.through_ready_node(round, async |kv| kv.get(id(store, "k"), ReadOptions::default()).await);
        let values = read.await?.siblings.into_iter().filter_map(|sibling| sibling.value);
        let mut values = values.map(|value| String::from_utf8_lossy(&value.bytes).into_owned());
        match values.find(|value| !names.contains(value)) {
            Some(earlier) => Err(format!("{}: round {round} left {earlier}", self.settings)),
            None => Ok(()),
        }
    }

    /// Sends a request as a load balancer would: to a ready node, and to the next if that one has just stopped serving.
    async fn through_ready_node<T>(
        &self,
        turn: usize,
        request: impl AsyncFn(&dyn Kv) -> Result<T, Error>,
    ) -> Result<T, String> {
        let cluster = &self.world.cluster;
        let is_ready = |machine| cluster.node(machine).is_some_and(|node| node.ready().is_ok());
        for machine in (turn..turn + cluster.len()).map(|turn| turn % cluster.len()).filter(|at| is_ready(*at)) {
            let began = self.world.time.now();
            match request(&*cluster.kv(machine).unwrap()).await {
                Ok(result) => return Ok(result),
                Err(Error { code: ErrorCode::NotServing, outcome: Outcome::NotApplied, .. }) if !is_ready(machine) => {}
                Err(error) => {
                    let ended = self.world.time.now();
                    return Err(format!("{} at n{machine}, from {began} to {ended} µs: {error}", self.settings));
                }
            }
        }
        Err("no node is ready".into())
    }

    fn adding(&self, name: &str) -> WriteRequest {
        let key = id(self.bucket, "k");
        let update = match self.settings["mode"].as_str() {
            Some("counter") => Update::new().increment(1),
            Some("set") => Update::new().insert(name),
            Some("map") => Update::new().set("field", name).unwrap(),
            _ => return WriteRequest::put(key, name.to_owned()),
        };
        WriteRequest::update(key, update)
    }

    /// Writes `name` with random options, sometimes after a read. Returns whether that must replace all earlier values.
    async fn write(&self, kv: &dyn Kv, name: &str) -> Result<bool, Error> {
        let Self { entropy, settings, .. } = *self;
        let key = id(self.bucket, "k");
        let is_store = settings["role"].is_null();
        let has_siblings = settings["mode"].is_null() && (is_store || settings["backing"].is_string());

        let mut options = WriteOptions { w: pick(entropy, self.levels), ..WriteOptions::default() };
        if entropy.chance(0.2) {
            let read = kv.get(key.clone(), ReadOptions::default()).await?;
            options.context = has_siblings.then_some(read.context);
        } else if entropy.chance(0.05) && is_store {
            assert!(kv.list(key.bucket.clone(), ListOptions::default()).await?.gaps.is_empty());
        } else if entropy.chance(0.1) && settings["mode"] == "linearizable" {
            let transfer = TransactionRequest::new(key.bucket.clone()).increment(id(self.bucket, "from").key, -1);
            kv.transact(transfer.increment(id(self.bucket, "to").key, 1)).await?;
        }

        let is_delete = entropy.chance(0.25);
        if !is_delete && entropy.chance(0.1) {
            options.ttl = DAY;
        }
        let replaces = has_siblings && options.context.is_none() && (is_delete || *settings != json!({}));
        let mut request = if is_delete { WriteRequest::delete(key) } else { self.adding(name) };
        if entropy.chance(0.2) {
            options.idempotency_key = Some(name.to_owned().into());
            // A cache remembers too few requests for this many clients.
            if self.has_retries && settings["role"].is_null() && entropy.chance(0.3) {
                request = request.with_retry_age(Duration::from_millis(100));
            }
        }
        kv.submit(request.with_options(options)).await.map(|_| replaces)
    }
}
