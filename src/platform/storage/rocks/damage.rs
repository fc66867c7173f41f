//! The persistent record that a store has a corrupt file. Recovering the affected keys leaves the corrupt block in
//! place, so the record lasts as long as the store. It is a plain file because RocksDB may no longer accept writes.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use tracing::{error, warn};

use crate::platform::storage::directories::write_durably;

const FILE: &str = "DAMAGED";

/// The first corruption found in a store.
pub(super) struct DamageMarker {
    store: PathBuf,
    detail: OnceLock<String>,
}

impl DamageMarker {
    pub(super) fn load(store: &Path) -> Self {
        let marker = Self { store: store.to_owned(), detail: OnceLock::new() };
        if let Ok(detail) = std::fs::read(store.join(FILE)) {
            marker.announce(&String::from_utf8_lossy(&detail));
        }
        marker
    }

    pub(super) fn get(&self) -> Option<&str> {
        self.detail.get().map(String::as_str)
    }

    /// Records a corruption and returns whether it is the first.
    pub(super) fn record(&self, detail: &str) -> bool {
        let first = self.announce(detail);
        if first && let Err(error) = write_durably(&self.store, FILE, detail.as_bytes()) {
            warn!(%error, "cannot record the corruption on disk; a restart will clear its warning");
        }
        first
    }

    fn announce(&self, detail: &str) -> bool {
        let first = self.detail.set(detail.replace(char::is_control, " ")).is_ok();
        if first {
            error!(detail, "a data file is corrupt, so compaction is off; stop this node and run `quorate salvage`");
        }
        first
    }
}
