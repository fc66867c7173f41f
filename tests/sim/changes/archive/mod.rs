//! Archives (I-POINT): a restore point has every write that was acknowledged before `covers`, and none that began after
//! `ends`.

mod random;
mod rules;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use quorate::cli::unstable::{Archived, MemoryArchive, MemoryFollower};
use quorate::platform::env::{Clock as _, Entropy, Env};
use quorate::platform::storage::memory::MemoryStorage;
use quorate::protocol::types::Wall;
use quorate::sim::time::{SimClock, SimTime};

const INTERVAL: Duration = Duration::from_millis(200);
const FOREVER: Duration = Duration::from_secs(86_400);

fn now(time: SimTime) -> Wall {
    SimClock::new(time).wall()
}

fn follower(archive: &MemoryArchive, clock: Arc<SimClock>, seed: u64, keep: Duration) -> MemoryFollower {
    archive.follower(Env { clock, entropy: Arc::new(Entropy::seeded(seed)), ..Env::real() }, INTERVAL, keep)
}

async fn restore(archive: &MemoryArchive, at: Option<Wall>) -> Archived {
    Box::pin(archive.restore(at, &MemoryStorage::ephemeral(Arc::new(Entropy::seeded(0))))).await.unwrap()
}
