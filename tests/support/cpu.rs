//! Keeps CPU-heavy tests from starving timing-sensitive tests in the same binary.
//!
//! Take one guard at the start of a test and hold it to the end. Taking a second one can deadlock.
//!
//! Shared tests go first. With more test threads than slots, the exclusive tests therefore gather and run in a row, and
//! the shared ones seldom have to pause for them. `QUORATE_TEST_TIMES=1` prints how long each test has held its guard.

use std::io::Write as _;
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::Instant;

/// The number of shared tests that run at once on a small machine. They mostly wait.
const MIN_SLOTS: usize = 4;

struct Usage {
    slots_taken: usize,
    shared_waiting: usize,
}

static USAGE: Mutex<Usage> = Mutex::new(Usage { slots_taken: 0, shared_waiting: 0 });
static RELEASED: Condvar = Condvar::new();

#[must_use = "the test must hold the guard to its end"]
pub(crate) struct Guard {
    slots: usize,
    since: Instant,
}

impl Drop for Guard {
    fn drop(&mut self) {
        USAGE.lock().unwrap().slots_taken -= self.slots;
        RELEASED.notify_all();
        if std::env::var_os("QUORATE_TEST_TIMES").is_some() {
            let seconds = self.since.elapsed().as_secs_f32();
            let line =
                format!("\nTIME {seconds:.1} s in {} slots: {}\n", self.slots, thread::current().name().unwrap());
            // The harness would capture `eprintln!`.
            std::io::stderr().write_all(line.as_bytes()).unwrap();
        }
    }
}

fn all_slots() -> usize {
    thread::available_parallelism().map_or(1, usize::from).max(MIN_SLOTS)
}

/// Blocks until a slot is free.
pub(crate) fn shared_blocking() -> Guard {
    let slots = all_slots();
    let mut usage = USAGE.lock().unwrap();
    usage.shared_waiting += 1;
    usage = RELEASED.wait_while(usage, |usage| usage.slots_taken >= slots).unwrap();
    usage.shared_waiting -= 1;
    usage.slots_taken += 1;
    Guard { slots: 1, since: Instant::now() }
}

/// Blocks until no other test holds a guard.
pub(crate) fn exclusive_blocking() -> Guard {
    let is_busy = |usage: &mut Usage| usage.slots_taken + usage.shared_waiting > 0;
    let mut usage = RELEASED.wait_while(USAGE.lock().unwrap(), is_busy).unwrap();
    usage.slots_taken = all_slots();
    Guard { slots: usage.slots_taken, since: Instant::now() }
}

/// Waits until a slot is free. Blocking is harmless, because the test's runtime has no other task yet.
pub(crate) async fn shared() -> Guard {
    shared_blocking()
}

/// Waits until no other test holds a guard.
pub(crate) async fn exclusive() -> Guard {
    exclusive_blocking()
}
