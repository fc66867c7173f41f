//! Counts rows, and reports progress and rejected rows on stderr.

use std::convert::Infallible;
use std::fmt::{self, Display};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{HumanCount, ProgressBar, ProgressFinish};
use serde::Serialize;

use crate::cli::support::output::note;
use crate::platform::env::Env;
use crate::protocol::types::Key;
use crate::protocol::types::parse::excerpt;
use crate::protocol::types::sync::Mutex;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between progress lines if stderr is a file or pipe.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of rejected rows listed on a terminal. A file or pipe gets all of them.
const MAX_LISTED: u64 = 20;
/// Number of duplicate keys that are listed as examples.
const LISTED_DUPLICATES: u64 = 3;

#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct Totals {
    /// Rows stored, now or by an earlier run. In a dry run, the rows that would be.
    pub(crate) imported: u64,
    pub(crate) rejected: u64,
    /// The rejected rows whose key has another value.
    pub(super) different: u64,
    /// The rejected rows whose key an earlier row has.
    pub(super) duplicates: u64,
    /// Keys that `--skip-existing` left, because they had a value.
    pub(crate) skipped: u64,
    /// Rows of an ordered bucket whose key is deleted, or has another value that is not lower.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) superseded: u64,
    /// Keys that a client wrote while they were stored, and that have both values as siblings.
    pub(crate) conflicts: u64,
    pub(crate) expired: u64,
    retries: u64,
    dry_run: bool,
    /// Whether the file lacks lines of an export.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) incomplete: bool,
    /// Whether the rows come from a backup, and so have no line numbers.
    #[serde(skip)]
    is_restore: bool,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match (self.is_restore, self.dry_run) {
            (true, _) => "restored",
            (false, true) => "would be imported",
            (false, false) => "imported",
        };
        write!(f, "{} {verb}", HumanCount(self.imported))?;
        let others = [
            (self.skipped, "skipped"),
            (self.superseded, "superseded"),
            (self.conflicts, "with new siblings"),
            (self.rejected, "rejected"),
            (self.expired, "already expired"),
            (self.retries, "retried"),
        ];
        others
            .iter()
            .filter(|(count, _)| *count > 0)
            .try_for_each(|(count, what)| write!(f, ", {} {what}", HumanCount(*count)))
    }
}

pub(crate) struct Progress {
    totals: Mutex<Totals>,
    spinner: ProgressBar,
    /// Whether the rows come from gzip data whose checksum has not been checked yet.
    unverified: AtomicBool,
}

impl Progress {
    pub(super) fn new(dry_run: bool) -> Self {
        let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        Self {
            totals: Mutex::new(Totals { dry_run, ..Totals::default() }),
            spinner,
            unverified: AtomicBool::new(false),
        }
    }

    #[cfg(feature = "backup")]
    pub(crate) fn for_restore() -> Self {
        let progress = Self::new(false);
        progress.totals().is_restore = true;
        progress
    }

    pub(super) fn set_incomplete(&self, incomplete: bool) {
        self.totals().incomplete = incomplete;
    }

    pub(super) fn set_unverified(&self, unverified: bool) {
        self.unverified.store(unverified, Ordering::Relaxed);
    }

    pub(super) fn is_unverified(&self) -> bool {
        self.unverified.load(Ordering::Relaxed)
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock()
    }

    pub(crate) fn add_imported(&self, rows: usize) {
        self.totals().imported += rows as u64;
    }

    pub(super) fn add_retries(&self, rows: usize) {
        self.totals().retries += rows as u64;
    }

    pub(crate) fn add_skipped(&self) {
        self.totals().skipped += 1;
    }

    pub(super) fn add_superseded(&self) {
        self.totals().superseded += 1;
    }

    pub(super) fn add_conflict(&self, key: &Key) {
        let mut totals = self.totals();
        if totals.conflicts < MAX_LISTED || self.spinner.is_hidden() {
            let run = if totals.is_restore { "restore" } else { "import" };
            let text = format!("key {key}: a client wrote it during the {run}, so it has both values as siblings");
            self.spinner.suspend(|| note(&text.replace(char::is_control, " ")));
        }
        totals.conflicts += 1;
    }

    pub(crate) fn add_expired(&self) {
        self.totals().expired += 1;
    }

    pub(super) fn is_restore(&self) -> bool {
        self.totals().is_restore
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.totals().dry_run
    }

    /// Names a row in a message.
    pub(super) fn position(&self, line: u64, key: &Key) -> String {
        if self.is_restore() { format!("key {key}") } else { format!("line {line}") }
    }

    pub(super) fn reject(&self, line: u64, reason: &dyn Display) {
        self.reject_at(&format!("line {line}"), reason);
    }

    pub(crate) fn reject_key(&self, line: u64, key: &Key, reason: &dyn Display) {
        self.reject_at(&self.position(line, key), reason);
    }

    pub(super) fn reject_different(&self, line: u64, key: &Key, what: &str) {
        self.totals().different += 1;
        self.reject(line, &format_args!("key {key} has {what}, and keeps it"));
    }

    /// Counts a row with the key of the row on line `first`. A wrong `--key` makes most rows such, so only a few are listed.
    pub(super) fn reject_duplicate(&self, line: u64, key: &Key, first: u64) {
        let mut totals = self.totals();
        if totals.duplicates < LISTED_DUPLICATES {
            let key = excerpt(&String::from_utf8_lossy(key.as_bytes()));
            self.spinner
                .suspend(|| note(&format!("line {line}: duplicate key {key:?}; keeping the row on line {first}")));
        }
        totals.duplicates += 1;
        totals.rejected += 1;
    }

    fn reject_at(&self, position: &str, reason: &dyn Display) {
        let mut totals = self.totals();
        let listed = totals.rejected - totals.duplicates;
        if listed < MAX_LISTED || self.spinner.is_hidden() {
            // The reason may quote the file, which must not control the terminal.
            self.spinner.suspend(|| note(&format!("{position}: {reason}").replace(char::is_control, " ")));
        } else if listed == MAX_LISTED {
            self.spinner.suspend(|| note("more rows were rejected; redirect stderr to a file to list them all"));
        }
        totals.rejected += 1;
    }

    /// Shows the totals periodically, until the future is dropped.
    pub(crate) async fn show(&self, env: &Env) -> Infallible {
        let start = env.clock.now();
        let is_log = self.spinner.is_hidden();
        loop {
            env.clock.sleep(if is_log { LOG_INTERVAL } else { TERMINAL_INTERVAL }).await;
            let totals = *self.totals();
            let text =
                format!("{totals} ({:.0} rows/s)", totals.imported as f64 / env.clock.now().since(start).as_secs_f64());
            if is_log { note(&text) } else { self.spinner.set_message(text) }
        }
    }

    pub(crate) fn finish(&self) -> Totals {
        self.spinner.finish_and_clear();
        *self.totals()
    }
}
