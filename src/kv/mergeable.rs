//! Conversions between write requests and the updates of counters, sets and maps, shared by nodes and the mock.

use std::borrow::Cow;

use super::admin::BucketRules;
use super::expiry::mark_request;
use super::{
    ContextToken, Counted, Error, ErrorCode, ErrorReason, FloorToken, Lifetime, Patch, SiblingView, Value, WriteAnswer,
    WriteRequest, check_write, etag_of, request_of, requested_lifetime,
};
use crate::protocol::causality::mergeable::{
    Command, DataType, Rejection, State, Update, client_context, session_floor,
};
use crate::protocol::causality::{BlindWrites, Fingerprint, Object, RequestId, TokenKeys, VersionVector};
use crate::protocol::types::ObjectId;

impl WriteRequest {
    /// Validates the request and converts it to a command under the bucket's rules.
    pub(crate) fn to_command(&self, data_type: DataType, rules: &BucketRules) -> Result<Command, Error> {
        let bucket = &self.id.bucket;
        let mode = data_type.name();
        if self.value.is_some() {
            let example = data_type.example_update();
            let detail = format!("bucket {bucket} has mode={mode}, so it refuses PUT; send a PATCH such as {example}");
            return Err(Error::bad_parameter(detail).with_reason(ErrorReason::NeedsPatch));
        }
        if self.condition.is_some() {
            return Err(super::atomic::not_atomic_error(&self.id));
        }

        let update = self.as_update().into_owned();
        update.check(data_type).map_err(|invalid| Error::bad_parameter(invalid.to_string()))?;
        let size = update.size();
        if size > rules.max_value {
            let detail = format!("the update must be at most {} bytes, got {size}", rules.max_value);
            return Err(Error::refused(ErrorCode::ValueTooLarge, detail));
        }

        // A patch is validated like a put, so that it may have a TTL.
        check_write(self.patch.as_ref().map(|_| Value::default()).as_ref(), &self.options, rules.max_value)?;
        if update.removes() && self.options.context.is_none() && rules.blind_writes == BlindWrites::Reject {
            let detail = "this bucket rejects removes without a context; read the key first and send its context";
            return Err(Error::refused(ErrorCode::ContextRequired, detail));
        }
        self.check_touch_has_expiry(rules.ttl)?;

        let names_expiry = self.is_touch() || self.options.ttl != Lifetime::UNSPECIFIED || self.expires_at.is_some();
        Ok(Command {
            data_type,
            keeps_expiry: self.keep_ttl || !names_expiry,
            deletes_if_empty: update.deletes_if_empty,
            max_value: rules.max_value,
            ignores_limits: self.ignores_limits,
            fold: None,
            update,
        })
    }

    /// Returns the update that a patch or delete stands for.
    fn as_update(&self) -> Cow<'_, Update> {
        match &self.patch {
            Some(Patch::Update(update)) => Cow::Borrowed(update),
            Some(Patch::Increment(amount)) => Cow::Owned(Update::new().increment(*amount)),
            Some(Patch::Touch) => Cow::Owned(Update::new().deleting_if_empty()),
            None => Cow::Owned(Update::new().clear().deleting_if_empty()),
        }
    }

    /// Hashes the idempotency key and the contents of a patch or delete, whose decoded context is `context`.
    pub(crate) fn update_request(&self, context: Option<&VersionVector>) -> Option<(RequestId, Fingerprint)> {
        let key = self.options.idempotency_key.as_ref()?;
        let contents =
            self.patch.as_ref().map(|_| Value::from(serde_json::to_vec(&self.as_update()).unwrap_or_default()));
        let lifetime = requested_lifetime(self.options.ttl, self.expires_at);
        Some(mark_request(request_of(key, &self.id, contents.as_ref(), lifetime, context), self.expiry_change()))
    }

    /// Builds the response to a patch or delete that resulted in `object`. It shows the state at the time of the last
    /// update, because the key may have expired since.
    pub(crate) fn update_answer(
        &self,
        object: &Object,
        (context, floor): (ContextToken, FloorToken),
        counted: Counted,
    ) -> WriteAnswer {
        let now = State::time_of_result(object);
        let state = State::of(object, now).and_then(Result::ok);
        // A patch returns a value even if it left none.
        let shown = state.as_ref().filter(|state| self.patch.is_some() || state.lifetime.is_some());
        let returns_body = self.returns_value();
        WriteAnswer {
            // A context must cover only what the client has seen.
            context: (returns_body || shown.is_none()).then_some(context),
            floor,
            etag: etag_of(object, now),
            sibling_count: 1,
            siblings: returns_body.then(|| shown.map(view).into_iter().collect()),
            expires_at: state.and_then(|state| state.lifetime?.expires_at),
            replayed: false,
            superseded: false,
            counted,
            explain: None,
        }
    }
}

/// Returns the value of a counter, set or map as its only sibling.
pub(super) fn view(state: &State<'_>) -> SiblingView {
    let (dot, written_at) = state.newest;
    let content_type = Some("application/json".to_owned());
    let value = Some(Value { content_type, ..state.to_json().into() });
    SiblingView { dot, value, written_at, expires_at: state.lifetime.and_then(|lifetime| lifetime.expires_at) }
}

/// Signs the context and the session floor of any object.
pub(crate) fn tokens_of(
    keys: &TokenKeys,
    id: &ObjectId,
    generation: u64,
    object: &Object,
) -> (ContextToken, FloorToken) {
    let (context, floor) = if object.is_mergeable() {
        keys.sign_each(id, generation, &client_context(object), &session_floor(object))
    } else {
        keys.sign_both(id, generation, object.context())
    };
    (ContextToken(context), FloorToken(floor))
}

/// Returns the error for an update in a bucket that has no counters, sets or maps.
pub(crate) fn not_mergeable_error(id: &ObjectId) -> Error {
    let detail = format!(
        "this PATCH needs a bucket with mode=counter, set or map, and {} is not one; other buckets support at most \
         {{\"increment\": N}}",
        id.bucket
    );
    Error::bad_parameter(detail).with_reason(ErrorReason::NotMergeable)
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let (code, reason) = match rejection {
            Rejection::NotAnInteger(_) => (ErrorCode::BadParameter, Some(ErrorReason::NotAnInteger)),
            Rejection::Overflow => (ErrorCode::BadParameter, Some(ErrorReason::Overflow)),
            Rejection::ContextOutdated => (ErrorCode::PreconditionFailed, Some(ErrorReason::ContextOutdated)),
            Rejection::TooManyEntries(_) | Rejection::ValueTooLarge { .. } => (ErrorCode::ValueTooLarge, None),
            Rejection::KeyReused => (ErrorCode::IdempotencyReused, None),
            Rejection::RetryTooOld => return Self::retry_too_old(),
            Rejection::NoValue => return Self::no_value(),
            Rejection::Unreadable(_) => (ErrorCode::Internal, None),
        };
        reason.into_iter().fold(Self::refused(code, rejection.to_string()), Self::with_reason)
    }
}
