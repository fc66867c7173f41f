//! The failures of an undo. Each names its next step with absolute times, so that it means the same period when it is run.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use super::UndoArgs;
use super::plan::Plan;
use super::revert::Action;
use crate::cli::backup::archive::{ArchiveError, Point, Refusal};
use crate::cli::support::output::{Exit, Failure, warn};
use crate::kv::wire::date::rfc3339;
use crate::protocol::types::Wall;

const ACCEPT_PARTIAL: &str = "--accept-partial-transactions";

/// Adds the period to a next step that names no times, such as to run the command again. That cannot help if the archive
/// lacks the period.
pub(super) fn with_period(failure: Failure, args: &UndoArgs) -> Failure {
    if failure.next.contains("--from ") || failure.exit == Exit::NotFound {
        return failure;
    }
    let separator = if failure.next.is_empty() { "" } else { "; " };
    let file = if args.save.as_ref().is_some_and(|path| path.exists()) { ", and a new file for --save" } else { "" };
    Failure { next: format!("{}{separator}for the same period, use {}{file}", failure.next, args.period()), ..failure }
}

pub(super) fn too_early(first: Wall, args: &UndoArgs) -> Failure {
    let next = format!("to undo what the archive has, use --from {} --to {}", rfc3339(first), rfc3339(args.to));
    Failure::new(Exit::NotFound, ArchiveError::TooEarly { time: args.from, first }.to_string(), next)
}

pub(super) fn refused(refusal: Refusal, args: &UndoArgs) -> Failure {
    let period = args.period();
    let bring_back = format!("to bring back the purged keys and keep all others, use --only-deleted {period}");
    let (exit, next) = match refusal {
        Refusal::PurgeAtStart(_) => {
            (Exit::NotFound, format!("{bring_back}; to revert the purge and all else, use --accept-gap {period}"))
        }
        Refusal::PurgeAtEnd(purge) => {
            let [from, to] = [args.from, purge.to].map(rfc3339);
            (
                Exit::Usage,
                format!("{bring_back}; to revert the purge and all else, use --accept-gap --from {from} --to {to}"),
            )
        }
        Refusal::UncheckedTransactions => {
            (Exit::Condition, format!("use {ACCEPT_PARTIAL} {period}, which is safe if the bucket had no transactions"))
        }
        Refusal::RunningTransactions => {
            (Exit::Condition, format!("stop the bucket's clients or wait for a point, then use {period}"))
        }
    };
    Failure::new(exit, refusal.to_string(), next)
}

pub(super) fn no_file(plan: &Plan, args: &UndoArgs) -> Failure {
    let text =
        format!("the undo would overwrite or delete {} keys, so it needs a file for their values", plan.replaced());
    let consent = if args.yes || std::io::stdin().is_terminal() { "" } else { " --yes" };
    Failure::usage(text, format!("choose a FILE on a disk that lasts, and use --save FILE{consent} {}", args.period()))
}

/// Fails if the plan or its prefix leaves out a key, which may share a transaction with one that it reverts.
pub(super) fn check_whole(plan: &Plan, start: &Point<'_>, args: &UndoArgs) -> Result<(), Failure> {
    let period = args.period();
    let (cause, remedy) = if !args.prefix.is_empty() {
        ("--prefix leaves out other keys".to_owned(), format!("to revert them too, omit it and use {period}"))
    } else if plan.changed_since > 0 {
        let since = rfc3339(start.covers);
        let from = rfc3339(args.from);
        (
            format!("{} keys have changed again after --to", plan.changed_since),
            format!(
                "to revert every change since {since}, stop the bucket's clients and use --accept-gap --from {from} --to now"
            ),
        )
    } else if let Some(reach) = plan.reach {
        (
            "some keys may also have changed outside the period".to_owned(),
            format!(
                "to revert every change from {} to {}, use --accept-gap {period}",
                rfc3339(reach.from),
                rfc3339(reach.to)
            ),
        )
    } else {
        return Ok(());
    };

    let text = format!("{cause}, and skipping them could revert only a part of a transaction");
    Err(Failure::new(Exit::Condition, text, format!("{remedy}; to skip those keys, use {ACCEPT_PARTIAL} {period}")))
}

pub(super) fn check_result(
    totals: &BTreeMap<Action, u64>,
    plan: &Plan,
    is_all_or_nothing: bool,
    args: &UndoArgs,
) -> Result<(), Failure> {
    if let Some(count) = totals.get(&Action::Failed) {
        let next = "correct the causes named above, then run the command again";
        return Err(Failure::general(format!("{count} keys cannot be reverted"), next));
    }
    if let Some(count) = totals.get(&Action::ChangedSince).filter(|_| is_all_or_nothing) {
        let text =
            format!("clients have changed {count} keys during the undo, so a transaction may be reverted in part");
        let from = rfc3339(args.from);
        let next = format!(
            "stop the bucket's clients, and use --accept-gap --from {from} --to now with a new file for --save"
        );
        return Err(Failure::general(text, next));
    }

    let (Some(count), Some(reach)) = (totals.get(&Action::Unproven), plan.reach) else { return Ok(()) };
    let text = format!(
        "{count} of the keys may also have changed outside the period, between {} and {}, and stay as they are",
        rfc3339(reach.from),
        rfc3339(reach.to)
    );
    let file = if plan.saved.is_some() { " with a new file for --save" } else { "" };
    let next = format!("to revert them anyway, use --accept-gap {}{file}", args.period());
    if plan.restore + plan.replaced() == 0 {
        return Err(Failure::new(Exit::NotFound, text, next));
    }
    warn("warning:", &format!("{text}; {next}"));
    Ok(())
}
