//! Counts what an undo will do, and saves the values that it will replace.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use crate::cli::backup::BackupError;
use crate::cli::backup::archive::{KeyPlan, Period, Timeline, Undo, Verdict};
use crate::cli::export_format::Boundary;
use crate::cli::support::output::Failure;
use crate::platform::env::Env;
use crate::protocol::types::Wall;

/// Twice the default interval of a follower.
const MAX_GAP: Duration = Duration::from_secs(10);

#[derive(Default, Serialize)]
pub(super) struct Plan {
    /// The keys without a value that get one.
    pub(super) restore: u64,
    overwrite: u64,
    delete: u64,
    skip: u64,
    /// The keys to restore whose last writes before their delete may be unknown.
    pub(super) may_be_outdated: u64,
    /// The file with the values to overwrite and delete.
    pub(super) saved: Option<PathBuf>,
    /// The skipped keys that have changed after the period, to something else than their earlier value.
    #[serde(skip)]
    pub(super) changed_since: u64,
    /// The period in which the unproven keys may have changed, if there are any.
    #[serde(skip)]
    pub(super) reach: Option<Period>,
}

impl Plan {
    pub(super) fn make(undo: &Undo, timeline: &Timeline<'_>, env: &Env) -> Result<Self, BackupError> {
        let now = env.clock.wall();
        let mut plan = Self::default();
        for history in timeline.histories() {
            let history = history?;
            let Some(key) = undo.plan(timeline, &history, now)? else { continue };
            plan.count(&key, undo.period);
            let follows_gap = history.events.last().is_some_and(|last| last.unchanged_until + MAX_GAP < last.time.to);
            plan.may_be_outdated += u64::from(undo.only_deleted && key.verdict == Verdict::Revert && follows_gap);
        }
        Ok(plan)
    }

    /// Counts the keys that lose a value.
    pub(super) const fn replaced(&self) -> u64 {
        self.overwrite + self.delete
    }

    fn count(&mut self, key: &KeyPlan, period: Period) {
        match key.verdict {
            Verdict::Revert if key.expected.values.is_empty() => self.restore += 1,
            Verdict::Revert if key.target.values.is_empty() => self.delete += 1,
            Verdict::Revert => self.overwrite += 1,
            Verdict::ChangedBefore | Verdict::HasValue => self.skip += 1,
            Verdict::ChangedSince => {
                self.skip += 1;
                self.changed_since += u64::from(key.expected.values != key.target.values);
            }
            Verdict::Unproven(needed) => {
                self.skip += 1;
                let so_far = self.reach.unwrap_or(period);
                // A write that arrived late has no known time.
                let from = if needed.from == Wall(0) { so_far.from } else { so_far.from.min(needed.from) };
                self.reach = Some(Period { from, to: so_far.to.max(needed.to) });
            }
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { restore, overwrite, delete, skip, .. } = self;
        write!(f, "restore {restore} keys, overwrite {overwrite}, delete {delete} and skip {skip}")
    }
}

/// Writes the values that the undo will replace to a new file, and flushes it. A key is replaced only while it has that value.
pub(super) fn save_replaced(undo: &Undo, timeline: &Timeline<'_>, path: &Path, env: &Env) -> Result<(), Failure> {
    let cannot_save = |error: io::Error| {
        let text = format!("cannot save the values to replace in {}: {error}", path.display());
        Failure::general(text, "choose another file, or use --only-deleted")
    };
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(cannot_save)?;
    let mut file = BufWriter::new(file);

    // As in an export, marks on the first and the last line reveal a file that was cut short.
    let mut write = |mut line: serde_json::Value, mark: Option<Boundary>| {
        if let Some(mark) = mark {
            line["bucket"]["export"] = serde_json::json!(mark);
        }
        writeln!(file, "{line}").map_err(cannot_save)
    };
    let mut newest = None;
    let mut lines = 0;

    let now = env.clock.wall();
    for history in timeline.histories() {
        let history = history.map_err(BackupError::Local)?;
        let key = undo.plan(timeline, &history, now).map_err(BackupError::Local)?;
        if key.is_some_and(|key| key.verdict == Verdict::Revert && !key.expected.values.is_empty()) {
            let line = history.export_of(history.events.last()).map_err(BackupError::Local)?;
            if let Some(previous) = newest.replace(line) {
                write(previous, (lines == 1).then_some(Boundary::First))?;
            }
            lines += 1;
        }
    }
    if let Some(last) = newest {
        write(last, (lines > 1).then_some(Boundary::Last { lines }))?;
    }

    // The file's name lasts only once its directory is flushed too.
    file.flush().and_then(|()| file.get_ref().sync_all()).map_err(cannot_save)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(cannot_save)
}
