//! Lua scripts.

use bytes::Bytes;

use super::error::{CommandError, Outcome};
use super::slot::Slot;
use super::{Command, Protocol, Reply};

/// Returns the SHA-1 digest that names a script, in lower-case hex.
pub(crate) fn sha1_hex(source: &[u8]) -> String {
    sha1_smol::Sha1::from(source).digest().to_string()
}

/// Compiles a script without running it, for `SCRIPT LOAD`.
pub(crate) fn check_script(_source: &[u8]) -> Result<(), Reply> {
    Err(CommandError::Unsupported { name: "script", reason: "scripts are not implemented" }.into())
}

pub(super) fn run(_: &mut Slot<'_>, command: &Command, _: &[Bytes], _: Protocol) -> Outcome {
    Err(CommandError::Unsupported { name: command.name, reason: "scripts are not implemented" })
}
