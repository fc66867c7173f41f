//! The limits on a program's work and output.

/// Maximum size of a program's replies, in addition to the size of the key's value.
pub(super) const MAX_OUTPUT_BYTES: usize = 8 << 20;
/// Further size of the replies for each collection that has pages.
pub(super) const PAGED_OUTPUT_BYTES: usize = 8 << 20;
/// Maximum work of a program. A step is one Lua instruction, or one element that a command visits.
pub(super) const MAX_STEPS: u64 = 10_000_000;
/// Number of bytes that take about one step to copy or compare.
pub(super) const BYTES_PER_STEP: usize = 64;
/// Maximum CPU time of a program's scripts. Only work that steps do not count reaches it, such as comparing long strings.
pub(super) const MAX_SCRIPT_TIME: std::time::Duration = std::time::Duration::from_secs(1);
pub(super) const MAX_CHANNEL_BYTES: usize = 1024;
pub(super) const MAX_MESSAGE_BYTES: usize = 4 << 20;
