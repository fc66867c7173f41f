//! A plain loop of writes and flushes, whose delays are those of the disk or the machine, and not of Quorate.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::{Result, process};

const INTERVAL: Duration = Duration::from_millis(10);

/// The times from when each flush was due until it ended, counted from the start of the probe.
pub(crate) type Flushes = Vec<Range<Duration>>;

pub(crate) struct FlushProbe {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<io::Result<Flushes>>,
}

impl FlushProbe {
    pub(crate) fn start(began: Instant) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let directory = process::scratch()?;
            let mut log = File::create(directory.path().join("log"))?;
            let mut flushes = Flushes::new();
            loop {
                let due = began.elapsed() + INTERVAL;
                if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return Ok(flushes);
                }
                log.write_all(&[1; 1024])?;
                log.sync_data()?;
                flushes.push(due..began.elapsed());
            }
        });
        Self { stop, thread }
    }

    pub(crate) fn finish(self) -> Result<Flushes> {
        drop(self.stop);
        Ok(self.thread.join().map_err(|_| "the flush loop panicked")??)
    }
}
