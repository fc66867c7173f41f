//! The number of keys in each database, for `INFO`. Counting lists the keys, so large databases are counted rarely.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::server::Server;
use crate::kv::keyspace::{KeyCount, Keyspace};
use crate::protocol::types::Mono;

/// Duration up to which a count is repeated for each request.
const QUICK: Duration = Duration::from_millis(100);
/// A slower count is reused for this multiple of its duration.
const REUSE_FACTOR: u32 = 20;

#[derive(Default)]
struct State {
    last: Option<KeyCount>,
    reusable_until: Mono,
    is_counting: bool,
}

#[derive(Default)]
pub(super) struct KeyCounter(Arc<watch::Sender<State>>);

impl KeyCounter {
    /// Returns a database's count. If a new one takes longer than `wait`, it goes on, and the last one is returned.
    pub(super) async fn get(server: &Server, database: usize, wait: Duration) -> Option<KeyCount> {
        let state = &server.key_counts[database].0;
        let env = &server.env;
        let began = env.clock.now();
        let is_due =
            |state: &mut State| began >= state.reusable_until && !std::mem::replace(&mut state.is_counting, true);
        if state.send_if_modified(is_due) {
            let state = Arc::clone(state);
            let node = server.node.clone();
            let clock = Arc::clone(&env.clock);
            let bucket = server.buckets[database].clone();
            let timeout = server.bucket_timeout();
            env.tasks.spawn(async move {
                let count = node.count(&bucket, timeout).await.ok();
                let now = clock.now();
                let reuse = if now.since(began) > QUICK { now.since(began) * REUSE_FACTOR } else { Duration::ZERO };
                state.send_modify(|state| {
                    *state = State { last: count.or(state.last), reusable_until: now + reuse, is_counting: false };
                });
            });
        }
        let _ = env.timeout(wait, async { state.subscribe().wait_for(|state| !state.is_counting).await.is_ok() }).await;
        state.borrow().last
    }
}
