//! A bounded queue between the logging threads and stderr, so that a stalled log reader cannot stall a node or a
//! follower. While the queue is full, new lines are dropped and counted. So are lines that cannot be written.

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use tracing::warn;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};

use crate::cli::support::output::{Failure, set_stderr_queue};
use crate::node::Node;
use crate::protocol::types::sync::Mutex;

const MAX_QUEUED_LINES: usize = 4096;
/// Maximum time that unwritten output may delay process exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

static DROPPED: OnceLock<ErrorCounter> = OnceLock::new();
static FAILED_WRITES: AtomicU64 = AtomicU64::new(0);
static WRITER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Starts the writer thread and returns its queue. Call once per process.
pub(crate) fn start() -> NonBlocking {
    let builder = NonBlockingBuilder::default().buffered_lines_limit(MAX_QUEUED_LINES).lossy(true).thread_name("log");
    let (queue, writer) = builder.finish(Stderr { reported: 0, is_failing: false });
    DROPPED.get_or_init(|| queue.error_counter());
    *WRITER.lock() = Some(writer);
    queue
}

/// Keeps the metric of dropped lines up to date.
pub(crate) async fn count_drops(node: Node) {
    loop {
        let counter = node.until_rejoin().metrics().upkeep.log_lines_dropped.clone();
        counter.inc_by(dropped_lines() - counter.get());
        node.env().clock.sleep(Duration::from_secs(1)).await;
    }
}

fn dropped_lines() -> u64 {
    DROPPED.get().map_or(0, |counter| counter.dropped_lines() as u64) + FAILED_WRITES.load(Ordering::Relaxed)
}

/// Writes any queued lines and the command's error, and returns the exit code.
pub(crate) fn finish(result: Result<(), Failure>) -> ExitCode {
    let Some(writer) = WRITER.lock().take() else {
        return result.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS);
    };
    let code = result.as_ref().map_or_else(|failure| ExitCode::from(failure.exit as u8), |()| ExitCode::SUCCESS);
    let (done, finished) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        set_stderr_queue(None);
        drop(writer);
        if let Err(failure) = result {
            failure.report();
        }
        done.send(())
    });
    // A timeout means that stderr is blocked, so it cannot be reported.
    let _ = finished.recv_timeout(EXIT_TIMEOUT);
    code
}

/// The destination of the queue.
struct Stderr {
    /// Number of dropped lines already reported.
    reported: u64,
    /// Whether the last write failed. A report would fail too, and cause another.
    is_failing: bool,
}

impl Write for Stderr {
    /// Writes one line, or counts it as dropped.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.is_failing = io::stderr().write_all(line).is_err();
        FAILED_WRITES.fetch_add(self.is_failing.into(), Ordering::Relaxed);
        Ok(line.len())
    }

    /// Reports dropped lines. The writer thread calls this whenever it has emptied the queue.
    fn flush(&mut self) -> io::Result<()> {
        let dropped = dropped_lines() - self.reported;
        if dropped > 0 && !self.is_failing {
            self.reported += dropped;
            warn!(dropped, "dropped log lines because stderr was blocked or could not be written");
        }
        Ok(())
    }
}
