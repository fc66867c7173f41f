//! `quorate salvage`: rebuilds the damaged store of a stopped node.

use std::path::PathBuf;

use clap::Args;

use crate::cli::support::output::{Exit, Failure, note, print, warn};
use crate::node::salvage::{SalvageError, Salvaged};
use crate::platform::storage::StorageError;

pub(super) const SALVAGE: &str = "\
Stop the node first, and run this as the user that owns the directory. Everything readable is copied into a new store,
which needs as much free space as the old one takes. The original files are kept in store.damaged-N. On its next start
the node fetches the rest from the other replicas.

Examples:
  quorate salvage --data-dir /var/lib/quorate";

const START_OVER: &str = "if the other members are healthy, move `store` aside and start the node, which then copies \
    its data from them; otherwise restore a snapshot";

#[derive(Args, Debug)]
pub(super) struct SalvageArgs {
    /// The node's data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub(super) fn salvage(SalvageArgs { data_dir }: &SalvageArgs) -> Result<(), Failure> {
    let salvaged = crate::node::salvage::salvage(data_dir).map_err(|error| {
        let (exit, next) = advice(&error);
        Failure::new(exit, format!("cannot salvage {}: {error}", data_dir.display()), next)
    })?;
    let Some(Salvaged { counts, refusal, original, has_peers }) = salvaged else {
        print(b"completed an interrupted salvage\n")?;
        note("Start the node. Keep the original files in store.damaged-N until you have verified your data.");
        return Ok(());
    };
    print(format!("salvaged {} objects\n", counts.objects))?;
    if let Some(refusal) = refusal {
        warn("warning:", &format!("an unknown number of writes was skipped: {refusal}"));
    }
    for (count, what) in [
        (counts.unreadable_objects, "objects"),
        (counts.uncounted_ranges, "key ranges with an unknown number of objects"),
        (counts.unreadable_hint_ranges, "ranges of hints"),
    ] {
        if count > 0 {
            warn("warning:", &format!("skipped {count} unreadable {what}"));
        }
    }
    note(if has_peers {
        "Start the node. It resyncs from the other replicas; `quorate status` shows the progress."
    } else {
        "Start the node. It has no other replicas, so only a snapshot can bring back skipped data."
    });
    note(&format!("The original files are in {}; keep them until you have verified your data.", original.display()));
    Ok(())
}

const fn advice(error: &SalvageError) -> (Exit, &'static str) {
    match error {
        SalvageError::NoStore => (Exit::NotFound, "pass the node's node.data_dir as --data-dir"),
        SalvageError::WrongUser(_) => (Exit::Usage, "run the command as that user, for example with `sudo -u quorate`"),
        SalvageError::Storage(StorageError::Locked(_)) => (Exit::Failed, "stop the node first"),
        SalvageError::NoSpace { .. } | SalvageError::Storage(StorageError::Full(_)) => {
            (Exit::Failed, "free some space or move the directory to a larger disk, then retry")
        }
        SalvageError::NoIdentity | SalvageError::LogAndTables | SalvageError::Storage(StorageError::Corrupt { .. }) => {
            (Exit::Failed, START_OVER)
        }
        SalvageError::Storage(_) => (Exit::Failed, "fix the error, then retry; the original files are unchanged"),
    }
}
