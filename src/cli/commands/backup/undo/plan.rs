//! Counts what an undo will do, and saves the values that it will replace.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::UndoArgs;
use crate::cli::backup::BackupError;
use crate::cli::backup::archive::{KeyPlan, Period, Timeline, Undo, Verdict};
use crate::cli::support::output::Failure;
use crate::platform::env::Env;
use crate::protocol::types::Wall;

/// Twice the default interval of a follower.
const MAX_GAP: Duration = Duration::from_secs(10);

#[derive(Default, Serialize)]
pub(super) struct Plan {
    /// The keys without a value that get one.
    pub(super) restore: u64,
    pub(super) overwrite: u64,
    pub(super) delete: u64,
    skip: u64,
    /// The keys to restore whose last writes before their delete may be unknown.
    pub(super) may_be_outdated: u64,
    /// The file with the values to overwrite and delete.
    pub(super) saved: Option<PathBuf>,
    /// A period in which no key would be unproven.
    #[serde(skip)]
    pub(super) proving_period: Option<Period>,
}

impl Plan {
    /// Flushes the file before it returns. A key is replaced only while it has the saved value.
    pub(super) fn make(undo: &Undo, timeline: &Timeline<'_>, args: &UndoArgs, env: &Env) -> Result<Self, Failure> {
        let default_name = format!("quorate-undo-{}-{:08x}.jsonl", args.bucket, env.entropy.u64() as u32);
        let path = args.save.clone().unwrap_or_else(|| std::env::temp_dir().join(default_name));
        let cannot_save = |error: io::Error| {
            let text = format!("cannot save the values to replace in {}: {error}", path.display());
            Failure::general(text, "choose a new file with --save, or use --only-deleted")
        };

        let now = env.clock.wall();
        let mut plan = Self::default();
        let mut file = None;
        for history in timeline.histories() {
            let history = history.map_err(BackupError::Local)?;
            let Some(key) = undo.plan(timeline, &history, now).map_err(BackupError::Local)? else { continue };
            plan.count(&key, undo.period);
            let follows_gap = history.events.last().is_some_and(|last| last.unchanged_until + MAX_GAP < last.time.to);
            plan.may_be_outdated += u64::from(undo.only_deleted && key.verdict == Verdict::Revert && follows_gap);

            if key.verdict == Verdict::Revert && !key.expected.values.is_empty() && !args.dry_run {
                let file = match &mut file {
                    Some(file) => file,
                    None => file.insert(create(&path).map_err(cannot_save)?),
                };
                let line = history.export_of(history.events.last()).map_err(BackupError::Local)?;
                writeln!(file, "{line}").map_err(cannot_save)?;
            }
        }

        if let Some(mut file) = file {
            file.flush().and_then(|()| file.get_ref().sync_all()).map_err(cannot_save)?;
            plan.saved = Some(path);
        }
        Ok(plan)
    }

    fn count(&mut self, key: &KeyPlan, period: Period) {
        match key.verdict {
            Verdict::Revert if key.expected.values.is_empty() => self.restore += 1,
            Verdict::Revert if key.target.values.is_empty() => self.delete += 1,
            Verdict::Revert => self.overwrite += 1,
            Verdict::ChangedBefore | Verdict::ChangedSince | Verdict::HasValue => self.skip += 1,
            Verdict::Unproven(needed) => {
                self.skip += 1;
                let so_far = self.proving_period.unwrap_or(period);
                // A write that arrived late has no known time.
                let from = if needed.from == Wall(0) { so_far.from } else { so_far.from.min(needed.from) };
                self.proving_period = Some(Period { from, to: so_far.to.max(needed.to) });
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

fn create(path: &Path) -> io::Result<BufWriter<File>> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map(BufWriter::new)
}
