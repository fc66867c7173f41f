//! Runs the calls of the contract's scenarios through the Rust client. `drivers.py` describes the protocol.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests may panic and run in real time")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::options::ClientConfig;
use quorate::platform::env::{BoxFuture, Clock, Env};
use quorate::protocol::types::{Mono, Wall};
use quorate::{BucketHandle, Client, Confirmation, HandleError, LockGuard, NearCache, Outcome};
use serde::Deserialize;
use serde_json::{Map, Value, json};

const TIMEOUT: Duration = Duration::from_secs(20);

type Items = BTreeSet<String>;

#[derive(Deserialize)]
struct Call {
    id: u64,
    op: String,
    endpoint: String,
    bucket: String,
    key: String,
    argument: Value,
    handle: Map<String, Value>,
    options: Map<String, Value>,
}

/// The system's clock, on a machine whose monotonic time stands still while it sleeps.
struct SleepingClock {
    system: Arc<dyn Clock>,
    slept_ms: AtomicU64,
}

impl Clock for SleepingClock {
    fn now(&self) -> Mono {
        self.system.now()
    }

    fn wall(&self) -> Wall {
        Wall(self.system.wall().0 + self.slept_ms.load(Relaxed))
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.system.sleep(time)
    }
}

struct Driver {
    clock: Arc<SleepingClock>,
    clients: Mutex<BTreeMap<String, (Client, NearCache)>>,
    lock: Mutex<Option<LockGuard>>,
}

/// Applies an option of a handle or of a call, which in Rust are the same.
fn with_option(bucket: BucketHandle, (name, value): (&String, &Value)) -> BucketHandle {
    let level = || value.as_str().unwrap().parse().unwrap();
    let seconds = || Duration::from_secs_f64(value.as_f64().unwrap());
    match name.as_str() {
        "r" => bucket.read_level(level()),
        "w" => bucket.write_level(level()),
        // The operations `put` and `touch` apply these.
        "if_absent" => bucket,
        "ttl" if value == "never" => bucket,
        "keep_ttl" => bucket.keep_ttl(),
        "one_round_trip" => bucket.one_round_trip(),
        "ttl" => bucket.ttl(seconds()),
        "timeout" => bucket.timeout(seconds()),
        _ => panic!("unknown option {name}"),
    }
}

impl Driver {
    fn connect(&self, endpoint: &str) -> (Client, NearCache) {
        let connect = || {
            let env = Env { clock: self.clock.clone(), ..Env::real() };
            let client = Client::new(ClientConfig::new(endpoint.split(',')), env).unwrap().without_routing();
            (client.clone(), NearCache::with_clock(client, 1 << 20, Duration::from_secs(600), self.clock.clone()))
        };
        self.clients.lock().unwrap().entry(endpoint.to_owned()).or_insert_with(connect).clone()
    }

    async fn run(&self, call: &Call) -> Result<Value, HandleError> {
        let (client, near) = self.connect(&call.endpoint);
        let adjust =
            |bucket: BucketHandle| call.handle.iter().chain(&call.options).fold(bucket.timeout(TIMEOUT), with_option);
        let bucket = adjust(client.open_bucket(&call.bucket)?).json::<Items>();
        let key = call.key.as_str();
        let item = || call.argument.as_str().unwrap().to_owned();
        let merged = |values: Vec<Items>| values.into_iter().flatten().chain([item()]).collect::<Items>();

        Ok(match call.op.as_str() {
            "get" => {
                let entry = bucket.entry(key).await?;
                json!({"values": entry.values, "has_concurrent_delete": entry.has_concurrent_delete})
            }
            "put" if call.options.contains_key("if_absent") => {
                json!(bucket.put_if_absent(key, &[item()].into()).await?.to_string())
            }
            "put" => json!(bucket.put(key, &[item()].into()).await?),
            "advance" => json!(bucket.advance(key, &[item()].into()).await?),
            "delete" => json!(bucket.delete(key).await?),
            "batch_put" | "batch_advance" => {
                // A single entry would not be sent as a batch.
                let (items, other) = (Items::from([item()]), format!("{key}+"));
                let entries = [(key, &items), (other.as_str(), &items)];
                match call.op.as_str() {
                    "batch_put" => json!(bucket.put_many(entries).await.remove(0)?),
                    _ => json!(bucket.advance_many(entries).await.remove(0)?),
                }
            }
            "transact" => json!(bucket.transaction(|tx| async move { tx.put(key, &[item()].into()) }).await?),
            "touch" if call.options.get("ttl").is_some_and(|ttl| ttl == "never") => json!(bucket.persist(key).await?),
            "touch" => json!(bucket.touch(key).await?),
            "increment" => json!(bucket.increment(key, 1).await?),
            "get_and_touch" => json!(bucket.get_and_touch(key).await?),
            "increment_with_expiry" => {
                let (sum, expires_at) = bucket.increment_with_expiry(key, 1).await?;
                json!([sum, expires_at.map(|at| at.0)])
            }
            "claim" => match bucket.put_if_absent(key, &[item()].into()).await {
                Err(HandleError::ConditionFailed { current, value, .. }) => {
                    let value = value.map(|bytes| serde_json::from_slice::<Value>(&bytes).unwrap());
                    json!({"etag": current.map(|version| version.to_string()), "value": value})
                }
                result => result.map(|_| Value::Null)?,
            },
            "remove" => json!(adjust(client.open_bucket(&call.bucket)?).sets().remove(key, &item()).await?),
            "update" => json!(bucket.update(key, merged).await?),
            "update_entry" => {
                let restart = |entry: quorate::KeyEntry<Items>| {
                    merged(if entry.has_concurrent_delete { Vec::new() } else { entry.values })
                };
                json!(bucket.update_entry(key, restart).await?)
            }
            "update_atomically" => json!(bucket.update_atomically(key, |old| Some(merged(Vec::from_iter(old)))).await?),
            "transaction" | "recreate" => {
                let merged = &merged;
                let transaction = bucket.transaction(|tx| async move {
                    let old = tx.get(key).await?;
                    if call.op == "recreate" {
                        tx.delete(key)?;
                    }
                    tx.put(key, &merged(Vec::from_iter(old)))
                });
                json!(transaction.await?)
            }
            "ensure" => json!(bucket.ensure(call.argument.clone()).await?),
            "ensure_and_confirm" => {
                json!(bucket.ensure_and_confirm(call.argument.clone()).await? == Confirmation::Confirmed)
            }
            "is_near_hit" => {
                let hits = near.stats().hits;
                adjust(near.open_bucket(&call.bucket)?).get(key).await?;
                json!(near.stats().hits > hits)
            }
            "lock" => {
                let guard = bucket.lock(key, Duration::from_secs(call.argument.as_u64().unwrap())).await?;
                *self.lock.lock().unwrap() = Some(guard);
                Value::Null
            }
            "is_lock_lost" => json!(self.lock.lock().unwrap().as_ref().unwrap().is_lost()),
            "sleep" => {
                self.clock.slept_ms.fetch_add(call.argument.as_u64().unwrap() * 1000, Relaxed);
                Value::Null
            }
            op => panic!("unknown operation {op}"),
        })
    }
}

#[tokio::main]
async fn main() {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let clock = Arc::new(SleepingClock { system: Env::real().clock, slept_ms: AtomicU64::new(0) });
    let driver = Arc::new(Driver { clock, clients: Mutex::default(), lock: Mutex::default() });

    for line in std::io::stdin().lines() {
        let call: Call = serde_json::from_str(&line.unwrap()).unwrap();
        let id = call.id;
        let driver = Arc::clone(&driver);
        let running = tokio::spawn(async move { Box::pin(driver.run(&call)).await });
        tokio::spawn(async move {
            let reply = match running.await {
                Ok(Ok(result)) => json!({"id": id, "result": result}),
                Ok(Err(error)) => {
                    let kind = match error {
                        HandleError::Superseded { .. } => "superseded",
                        _ if error.outcome() == Outcome::NotApplied => "not_applied",
                        _ => "unknown",
                    };
                    json!({"id": id, "error": kind, "message": error.to_string()})
                }
                Err(panic) => json!({"id": id, "error": "other", "message": panic.to_string()}),
            };
            println!("{reply}");
        });
    }
}
