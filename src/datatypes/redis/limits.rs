//! The limits on a program's work and output.

/// Maximum size of a program's replies, in addition to the size of the key's value.
pub(super) const MAX_OUTPUT_BYTES: usize = 8 << 20;
/// Further size of the replies for each collection that has pages.
pub(super) const PAGED_OUTPUT_BYTES: usize = 8 << 20;
/// Maximum work of a program. A step is one Lua instruction, or one element that a command visits.
pub(super) const MAX_STEPS: u64 = 10_000_000;
/// The allowance that a program gets for each script and each key, in steps. It pays only for work that keeps no
/// memory outside the Lua heap, such as instructions and calls.
pub(super) const ALLOWANCE_PER_SCRIPT: u64 = 100_000;
pub(super) const ALLOWANCE_PER_KEY: u64 = 5000;
/// Maximum allowance of a program.
pub(super) const MAX_ALLOWANCE: u64 = 600_000_000;
/// The CPU time that each step of allowance adds.
pub(super) const NANOS_PER_STEP: u64 = 25;
/// Maximum number of a bucket's keys that one transaction uses.
pub(crate) const MAX_KEYS: usize = 131_072;
/// Number of bytes that take about one step to copy or compare.
pub(super) const BYTES_PER_STEP: usize = 64;
/// Maximum CPU time of a program's scripts. Only work that steps do not count reaches it, such as comparing long strings.
pub(super) const MAX_SCRIPT_TIME: std::time::Duration = std::time::Duration::from_secs(1);
pub(super) const MAX_CHANNEL_BYTES: usize = 1024;
pub(super) const MAX_MESSAGE_BYTES: usize = 4 << 20;
