//! The requests that keep a key's expiry, or change nothing else: their validation and errors.

use std::time::Duration;

use super::{Error, ErrorCode, ErrorReason, Lifetime, Patch, WriteRequest};
use crate::datatypes::atomic::{Applied, Expiry};
use crate::protocol::causality::{ExpiryChange, Fingerprint, RequestId};
use crate::protocol::types::{ObjectId, Wall};

/// A write's own expiry, as a TTL or a fixed time, and its effect on the one that the key has.
pub(crate) struct StoredExpiry {
    pub(crate) change: ExpiryChange,
    pub(crate) ttl: Option<Duration>,
    pub(crate) at: Option<Wall>,
}

impl WriteRequest {
    /// Creates a request that gives the key's value the TTL in its options, its fixed expiry, or else the bucket's TTL. It
    /// never revives a key, and fails with [`ErrorReason::NoValue`] if that has no value. With
    /// [`return_body`](super::WriteOptions::return_body), the response has the value.
    #[must_use]
    pub fn touch(id: ObjectId) -> Self {
        Self { patch: Some(Patch::Touch), ..Self::new(id, None) }
    }

    /// Makes a put or patch keep the expiry of a key that has a value. Its TTL then applies only if it creates the key.
    #[must_use]
    pub fn keeping_ttl(self) -> Self {
        Self { keep_ttl: true, ..self }
    }

    pub(crate) const fn is_touch(&self) -> bool {
        matches!(self.patch, Some(Patch::Touch))
    }

    /// Returns whether this is a touch that must return the value, and whose result lacks that.
    pub(crate) const fn needs_read_after(&self, applied: &Applied) -> bool {
        self.is_touch() && self.options.return_body && applied.output.is_ok() && applied.entry.is_none()
    }

    pub(crate) const fn expiry_change(&self) -> ExpiryChange {
        if self.is_touch() {
            ExpiryChange::Touch
        } else if self.keep_ttl {
            ExpiryChange::Keep
        } else {
            ExpiryChange::Replace
        }
    }

    /// Returns the expiry of an update that sets none: the later of the one that its client read and the bucket's TTL.
    pub(crate) fn inherited_expiry(&self, bucket_ttl: Option<Duration>, now: Wall) -> Option<Expiry> {
        if !self.inherits_expiry || self.options.ttl != Lifetime::UNSPECIFIED {
            return None;
        }
        Some(match (self.expires_at, bucket_ttl) {
            (None, _) => Expiry::Never,
            (Some(at), Some(ttl)) if at <= now + ttl && !self.keep_ttl => Expiry::After(ttl),
            (Some(at), _) => Expiry::At(at),
        })
    }

    /// Returns how a write to a default or `lww` bucket gets its expiry.
    pub(crate) fn expiry_in_store(&self, bucket_ttl: Option<Duration>, now: Wall) -> StoredExpiry {
        let (change, ttl, at) = match self.inherited_expiry(bucket_ttl, now) {
            Some(Expiry::After(ttl)) => (ExpiryChange::Extend, Some(ttl), None),
            Some(_) => (ExpiryChange::Inherit, None, self.expires_at),
            None if self.is_delete() || self.expires_at.is_some() => (self.expiry_change(), None, self.expires_at),
            None => (self.expiry_change(), self.options.ttl.within(bucket_ttl), None),
        };
        StoredExpiry { change, ttl, at }
    }

    /// Rejects the options that contradict a touch or `keep_ttl`.
    pub(super) fn check_expiry_change(&self) -> Result<(), Error> {
        let detail = if self.keep_ttl && self.is_touch() {
            "touch changes the expiry, and keep_ttl keeps it; send only one of them"
        } else if self.keep_ttl && self.is_delete() {
            "a delete has no expiry; omit keep_ttl"
        } else if self.keep_ttl && self.expires_at.is_some() && !self.inherits_expiry {
            "expires_at conflicts with keep_ttl; give a new key its expiry with ttl"
        } else if self.inherits_expiry && self.options.context.is_none() && self.condition.is_none() {
            "an update inherits the expiry of what it has read; send the context or ETag of that read"
        } else if self.is_touch() && self.options.context.is_some() {
            "a touch applies to every value of the key; omit the context"
        } else {
            return Ok(());
        };
        Err(Error::bad_parameter(detail))
    }

    /// Rejects a touch that names no expiry in a bucket without one, so that a forgotten option makes no value permanent.
    pub(crate) fn check_touch_has_expiry(&self, default_ttl: Option<Duration>) -> Result<(), Error> {
        let names_expiry = self.options.ttl != Lifetime::UNSPECIFIED || self.expires_at.is_some();
        if !self.is_touch() || names_expiry || default_ttl.is_some() {
            return Ok(());
        }
        let detail =
            format!("a touch needs a ttl, because bucket {} has none; `never` removes the expiry", self.id.bucket);
        Err(Error::bad_parameter(detail))
    }
}

/// Makes the fingerprint of a touch differ from that of an empty put.
pub(crate) fn mark_request(request: (RequestId, Fingerprint), change: ExpiryChange) -> (RequestId, Fingerprint) {
    let (id, Fingerprint(hash)) = request;
    if change == ExpiryChange::Touch { (id, Fingerprint(hash.map(|byte| !byte))) } else { request }
}

impl Error {
    /// Returns the error of a touch that found no value.
    pub(crate) fn no_value() -> Self {
        Self::refused(ErrorCode::NotKnown, "the key has no value, so its expiry was not changed")
            .with_reason(ErrorReason::NoValue)
    }
}
