//! Writes an undo's plan to the cluster, and reports each key.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::UndoArgs;
use crate::cli::backup::BackupError;
use crate::cli::backup::archive::{KeyHistory, KeyPlan, KeyState, Timeline, Undo, Verdict};
use crate::cli::commands::backup::points::row_of;
use crate::cli::commands::backup::target::Target;
use crate::cli::commands::import::{Limits, Loader, Row};
use crate::cli::support::output::{Failure, Format, note, print};
use crate::cli::support::signals::Signals;
use crate::kv::wire::to_base64;
use crate::kv::{Change, ErrorCode, ErrorReason, Kv, ReadAnswer};
use crate::platform::storage::StorageError;
use crate::protocol::types::{Key, ObjectId, escape};

const CONCURRENT_KEYS: usize = 32;
/// Number of times that a key is read and written before the touches between the two count as a failure.
const MAX_ATTEMPTS: usize = 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The result for one key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Restored,
    Deleted,
    Conflict,
    AlreadyReverted,
    HasValue,
    ChangedSince,
    ChangedBefore,
    Unproven,
    Failed,
}

impl Action {
    const fn label(self, is_dry_run: bool) -> &'static str {
        match self {
            Self::Restored if is_dry_run => "to restore",
            Self::Deleted if is_dry_run => "to delete",
            Self::Restored => "restored",
            Self::Deleted => "deleted",
            Self::Conflict => "reverted beside a new sibling",
            Self::AlreadyReverted => "already reverted",
            Self::HasValue => "skipped (has a value again)",
            Self::ChangedSince => "skipped (changed after --to)",
            Self::ChangedBefore => "skipped (changed before --from)",
            Self::Unproven => "skipped (may have changed outside the period)",
            Self::Failed => "failed",
        }
    }
}

pub(super) fn summary(args: &UndoArgs, totals: &BTreeMap<Action, u64>) -> String {
    let counts: Vec<_> =
        totals.iter().map(|(action, count)| format!("{count} {}", action.label(args.dry_run))).collect();
    format!("{}: {}", args.bucket, if counts.is_empty() { "no key to revert".to_owned() } else { counts.join(", ") })
}

pub(super) struct Reverter<'a> {
    pub(super) args: &'a UndoArgs,
    pub(super) target: &'a Target<'a>,
    pub(super) loader: Loader<'a>,
    pub(super) limits: Limits,
}

impl Reverter<'_> {
    pub(super) async fn revert_all(
        &self,
        undo: &Undo,
        timeline: &Timeline<'_>,
        totals: &mut BTreeMap<Action, u64>,
    ) -> Result<(), Failure> {
        let clock = &self.loader.env.clock;
        let plan = |history: Result<KeyHistory<'_>, StorageError>| undo.plan(timeline, &history?, clock.wall());
        let plans = timeline.histories().filter_map(|history| plan(history).map_err(BackupError::Local).transpose());
        let revert = async |plan: KeyPlan| Ok((plan.target.key.clone(), Box::pin(self.revert(plan)).await?));

        // After a signal or an error, the keys in flight are finished, because one can take several writes.
        let mut signals = Signals::for_terminal()?;
        let failure = OnceCell::new();
        let stopped = signals
            .next()
            .map(|signal| failure.set(Failure::general(format!("stopped by {signal}"), "check the lines above")));
        let remaining = stream::iter(plans.take_while(|_| failure.get().is_none())).take_until(Box::pin(stopped));
        let mut results = remaining.map_ok(revert).try_buffered(CONCURRENT_KEYS);

        let mut shown = clock.now();
        while let Some(result) = results.next().await {
            let reported = result.map_err(Failure::from).and_then(|(key, action)| {
                *totals.entry(action).or_default() += 1;
                print(self.line(&key, action))
            });
            let _first_counts = reported.or_else(|error| failure.set(error));
            if clock.now().since(shown) >= PROGRESS_INTERVAL {
                shown = clock.now();
                note(&summary(self.args, totals));
            }
        }
        drop(results);
        failure.into_inner().map_or(Ok(()), Err)
    }

    fn line(&self, key: &Key, action: Action) -> String {
        if self.args.connection.output != Some(Format::Json) {
            let key = String::from_utf8_lossy(key.as_bytes());
            return format!("{}: {}\n", action.label(self.args.dry_run), escape::field(&key));
        }
        let text = std::str::from_utf8(key.as_bytes()).ok();
        format!("{}\n", serde_json::json!({ "key": text, "key_b64": to_base64(key.as_bytes()), "action": action }))
    }

    async fn revert(&self, mut plan: KeyPlan) -> Result<Action, BackupError> {
        for _ in 0..MAX_ATTEMPTS {
            if let Some(action) = self.try_revert(&mut plan).await? {
                return Ok(action);
            }
        }
        self.loader.progress.reject_key(0, &plan.target.key, &"it keeps being touched");
        Ok(Action::Failed)
    }

    /// Returns `None` if the key has changed between the read and the write, which may have been only a touch.
    async fn try_revert(&self, plan: &mut KeyPlan) -> Result<Option<Action>, BackupError> {
        let skipped = match plan.verdict {
            Verdict::ChangedBefore => return Ok(Some(Action::ChangedBefore)),
            Verdict::HasValue => Action::HasValue,
            Verdict::Unproven(_) => Action::Unproven,
            Verdict::Revert | Verdict::ChangedSince => Action::ChangedSince,
        };

        let Self { loader, target, limits, .. } = self;
        let id = ObjectId::new(target.bucket.clone(), plan.target.key.clone());
        let read = loader.insist(async || loader.client.get(id.clone(), loader.read.clone()).await).await?;
        let current = KeyState::from(Change::of_siblings(id.key.clone(), read.siblings.clone(), read.etag, true));
        plan.follow_touches(&current);
        if current.values == plan.target.values && !current.is_omitted() {
            return Ok(Some(Action::AlreadyReverted));
        }

        let may_write = plan.verdict == Verdict::Revert && plan.is_current(&current);
        let action = if plan.target.values.is_empty() { Action::Deleted } else { Action::Restored };
        let reason = match row_of(plan.target.clone(), &target.original, limits, loader.env.clock.wall()) {
            // A killed undo leaves the same siblings as a client that has resolved the conflict afterwards.
            Ok(row) if !may_write && !read.siblings.is_empty() && row.is_partly_in(&read.siblings) => {
                "it has only some of its earlier siblings or entries; if an undo was killed, restore all of them with \
                 `restore --at --prefix --overwrite`"
                    .to_owned()
            }
            _ if !may_write => return Ok(Some(skipped)),
            Ok(_) if current.is_omitted() => "its current value is too large to be saved first".to_owned(),
            Ok(_) if self.args.dry_run => return Ok(Some(action)),
            Ok(row) => return self.replace(row, &read, &plan.expected, action).await,
            Err(reason) => reason,
        };
        loader.progress.reject_key(0, &id.key, &reason);
        Ok(Some(Action::Failed))
    }

    async fn replace(
        &self,
        row: Row,
        read: &ReadAnswer,
        replaced: &KeyState,
        action: Action,
    ) -> Result<Option<Action>, BackupError> {
        match self.loader.replace(row, read, replaced.written.unwrap_or_default()).await {
            Ok(has_conflict) => Ok(Some(if has_conflict { Action::Conflict } else { action })),
            Err(error)
                if error.code == ErrorCode::PreconditionFailed
                    || error.reason() == Some(ErrorReason::ContextOutdated) =>
            {
                Ok(None)
            }
            Err(error) if self.loader.can_skip_key(&error) => {
                self.loader.progress.reject_key(0, &replaced.key, &error.detail);
                Ok(Some(Action::Failed))
            }
            Err(error) => Err(error.into()),
        }
    }
}
