//! The versioned values that one node publishes in gossip.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::ProcessRun;
use crate::protocol::types::NodeId;

/// Maximum length of a gossip value's name in bytes: enough for a prefixed bucket name.
pub(crate) const NAME_MAX: usize = 160;
/// Maximum size of a gossip value in bytes.
pub(crate) const VALUE_MAX: usize = 16 * 1024;
/// Maximum number of gossip values per node.
pub(crate) const ENTRIES_MAX: usize = 1024;

/// Name of a gossip value: 1 to 160 bytes of text. Nodes relay names they do not know, so newer releases can add
/// values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

/// Error for an empty or overlong gossip value name, with its length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("a gossip value's name must be 1 to {NAME_MAX} bytes, got {0}")]
pub struct InvalidName(pub usize);

impl Name {
    /// Creates a name, checking its length.
    pub fn new(name: &str) -> Result<Self, InvalidName> {
        if (1..=NAME_MAX).contains(&name.len()) { Ok(Self(name.into())) } else { Err(InvalidName(name.len())) }
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Name({:?})", &*self.0)
    }
}

/// A named, versioned gossip value.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    /// The value's name.
    pub name: Name,
    /// Opaque bytes. A value is cleared by making it empty; its name remains until the node restarts.
    pub value: Bytes,
    /// The publishing node's change counter, shared by all its values.
    pub version: u64,
}

impl Entry {
    /// Returns the approximate encoded size in bytes.
    pub(super) fn wire_size(&self) -> usize {
        16 + self.name.0.len() + self.value.len()
    }
}

/// Error from setting a gossip value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum SetValueError {
    /// The value exceeds [`VALUE_MAX`].
    #[error("a gossip value may be at most {VALUE_MAX} bytes, got {0}")]
    TooLarge(usize),
    /// The node already has [`ENTRIES_MAX`] values.
    #[error("a node may gossip at most {ENTRIES_MAX} values")]
    TooMany,
}

/// The values one node has published, up to some version of one process run.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct GossipState {
    process_run: ProcessRun,
    /// Ascending by version; each name once.
    entries: Vec<Entry>,
    version: u64,
}

impl GossipState {
    pub(super) const fn new(life: ProcessRun) -> Self {
        Self { process_run: life, entries: Vec::new(), version: 0 }
    }

    /// Returns the process run that published this state.
    #[must_use]
    pub const fn process_run(&self) -> ProcessRun {
        self.process_run
    }

    /// Returns the version up to which all changes are included.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Looks up a value. Recently set values may be missing while a state is still arriving in parts.
    #[must_use]
    pub fn get(&self, name: &Name) -> Option<&Bytes> {
        self.entries.iter().find(|entry| entry.name == *name).map(|entry| &entry.value)
    }

    /// Returns all values in version order.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the values set after `version`.
    pub(super) fn after(&self, version: u64) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.version <= version)..]
    }

    /// Sets a value in the local node's state. Returns `false`, keeping the version, if it is unchanged.
    pub(super) fn set(&mut self, name: Name, value: Bytes) -> Result<bool, SetValueError> {
        if value.len() > VALUE_MAX {
            return Err(SetValueError::TooLarge(value.len()));
        }
        match self.entries.iter().position(|entry| entry.name == name) {
            Some(index) if self.entries[index].value == value => return Ok(false),
            Some(at) => drop(self.entries.remove(at)),
            None if self.entries.len() >= ENTRIES_MAX => return Err(SetValueError::TooMany),
            None => {}
        }

        self.version += 1;
        self.entries.push(Entry { name, value, version: self.version });
        Ok(true)
    }

    /// Moves the state to a new run, keeping the values and renumbering them from 1.
    pub(super) fn start_new_run(&mut self, run: ProcessRun) {
        self.process_run = run;
        self.version = 0;
        for entry in &mut self.entries {
            self.version += 1;
            entry.version = self.version;
        }
    }

    /// Applies changes that continue this state without a gap. Returns `false` if they are unordered, too large or too
    /// many; the state must then be discarded.
    pub(super) fn apply_changes(&mut self, changes: &[Entry]) -> bool {
        let ascends = changes.windows(2).all(|pair| pair[0].version < pair[1].version);
        let small = changes.iter().all(|change| change.value.len() <= VALUE_MAX);
        if !ascends || !small {
            return false;
        }

        let stored = self.version;
        for change in changes.iter().filter(|change| change.version > stored) {
            self.entries.retain(|entry| entry.name != change.name);
            self.entries.push(change.clone());
            self.version = change.version;
        }
        self.entries.len() <= ENTRIES_MAX
    }

    /// Hashes the node id, run and version. These fingerprints are summed into the view hash.
    pub(super) fn fingerprint(&self, node: NodeId) -> u128 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"state").update(node.as_bytes());
        for number in [self.process_run.generation, self.process_run.boot, self.version] {
            hasher.update(&number.to_be_bytes());
        }
        finalize_u128(&hasher)
    }
}

pub(super) fn finalize_u128(hasher: &blake3::Hasher) -> u128 {
    let mut half = [0; 16];
    hasher.finalize_xof().fill(&mut half);
    u128::from_be_bytes(half)
}
