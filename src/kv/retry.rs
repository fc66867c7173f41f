//! The errors of a write whose other attempts its key may have forgotten (I-RETRY).

use super::{Error, ErrorCode, ErrorReason, Outcome};
use crate::protocol::types::retry::MAX_TRANSIT;

impl Error {
    pub(crate) fn retry_too_old() -> Self {
        let detail = "the key no longer remembers whether an earlier attempt was applied, so this retry was not; read \
                      the key to check";
        Self::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail).with_reason(ErrorReason::RetryTooOld)
    }

    /// Converts the error of a write that is no retry, but was delayed for so long that its retry may have overtaken it.
    /// If the client is still waiting, there was none, and it can send the write again.
    pub(crate) fn for_delayed_write(self) -> Self {
        if self.reason() != Some(ErrorReason::RetryTooOld) {
            return self;
        }
        let detail = "the request was delayed for longer than its key remembers other attempts; retry";
        Self { retry_after: Some(MAX_TRANSIT), ..Self::refused(ErrorCode::NotServing, detail) }
    }
}
