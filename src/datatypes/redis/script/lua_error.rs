//! The cause and message of a Lua error.

use crate::datatypes::redis::error::excerpt;

/// Maximum length of the message of a failed script.
pub(super) const MAX_MESSAGE_BYTES: usize = 4096;

/// Returns an error's innermost cause, without a traceback.
pub(super) fn root_cause(error: &mlua::Error) -> &mlua::Error {
    match error {
        mlua::Error::CallbackError { cause, .. } => root_cause(cause),
        other => other,
    }
}

pub(super) fn message_of(error: &mlua::Error) -> String {
    match root_cause(error) {
        mlua::Error::SyntaxError { message, .. } | mlua::Error::RuntimeError(message) => {
            excerpt(message.as_bytes(), MAX_MESSAGE_BYTES)
        }
        other => other.to_string(),
    }
}
