"""Errors. The class of a failed request's error shows whether the request may have been applied."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum, auto
from typing import TYPE_CHECKING, Any

from ._explain import Explain

if TYPE_CHECKING:
    from ._results import Sibling


class ErrorCode(StrEnum):
    """The kind of failure, as in the HTTP reference."""

    BAD_BODY = auto()
    BAD_BUCKET = auto()
    BAD_CONTEXT = auto()
    BAD_FLOOR = auto()
    BAD_KEY = auto()
    BAD_PARAMETER = auto()
    BODY_TIMEOUT = auto()
    BUCKET_FULL = auto()
    CLOCK_DRIFT = auto()
    CONTEXT_REQUIRED = auto()
    CONTEXT_TOO_LARGE = auto()
    CURSOR_EXPIRED = auto()
    DISK_FULL = auto()
    FORBIDDEN = auto()
    HEADERS_TOO_LARGE = auto()
    HINTS_FULL = auto()
    IDEMPOTENCY_IN_FLIGHT = auto()
    IDEMPOTENCY_REUSED = auto()
    INTERNAL = auto()
    LAYOUT_CONFLICT = auto()
    LAYOUT_REFUSED = auto()
    METHOD_NOT_ALLOWED = auto()
    NO_SUCH_ROUTE = auto()
    NOT_KNOWN = auto()
    NOT_SERVING = auto()
    NOT_YET = auto()
    OBJECT_TOO_LARGE = auto()
    ORIGIN_FAILED = auto()
    OVERLOADED = auto()
    PRECONDITION_FAILED = auto()
    PRECONDITION_NEEDS_CAS = auto()
    PROTECTED = auto()
    QUORUM_UNAVAILABLE = auto()
    RATE_LIMITED = auto()
    READ_ONLY = auto()
    READ_TIMEOUT = auto()
    REPLICAS_FAILED = auto()
    SESSION_UNMET = auto()
    TLS_REQUIRED = auto()
    TOO_MANY_SIBLINGS = auto()
    UNAUTHORIZED = auto()
    UNDECIDED = auto()
    UNSUPPORTED_ENCODING = auto()
    VALUE_TOO_LARGE = auto()
    WRITE_TIMEOUT = auto()
    UNREACHABLE = auto()
    """No response arrived."""
    UNEXPECTED = auto()
    """The response is malformed, or has a code from a newer release."""


class ErrorReason(StrEnum):
    """The specific cause, for errors that share a code."""

    BATCH_FULL = auto()
    BUCKET_FULL = auto()
    CHANGES_DISABLED = auto()
    CONTEXT_OUTDATED = auto()
    DATA_LOST = auto()
    DECOMMISSIONED = auto()
    DISK_STALLED = auto()
    INCOMPLETE_LISTING = auto()
    NEEDS_PATCH = auto()
    NO_SUCH_BUCKET = auto()
    NOT_AN_INTEGER = auto()
    NOT_LINEARIZABLE = auto()
    NOT_MERGEABLE = auto()
    ORIGIN_FAILED = auto()
    OVERFLOW = auto()
    PROTECTED = auto()
    RATE_LIMITED = auto()
    RETRY_TOO_OLD = auto()
    TRANSACTION_TOO_LARGE = auto()
    TRANSACTIONS_UNAVAILABLE = auto()


LACKS_REPLICAS = {
    ErrorCode.QUORUM_UNAVAILABLE,
    ErrorCode.READ_TIMEOUT,
    ErrorCode.REPLICAS_FAILED,
    ErrorCode.UNREACHABLE,
}
"""The errors of a read to which too few replicas responded."""
_TRANSIENT = {
    ErrorCode.BODY_TIMEOUT,
    ErrorCode.CLOCK_DRIFT,
    ErrorCode.DISK_FULL,
    ErrorCode.HINTS_FULL,
    ErrorCode.IDEMPOTENCY_IN_FLIGHT,
    ErrorCode.INTERNAL,
    ErrorCode.LAYOUT_CONFLICT,
    ErrorCode.LAYOUT_REFUSED,
    ErrorCode.NOT_SERVING,
    ErrorCode.OVERLOADED,
    ErrorCode.QUORUM_UNAVAILABLE,
    ErrorCode.RATE_LIMITED,
    ErrorCode.READ_ONLY,
    ErrorCode.READ_TIMEOUT,
    ErrorCode.REPLICAS_FAILED,
    ErrorCode.SESSION_UNMET,
    ErrorCode.UNDECIDED,
    ErrorCode.UNREACHABLE,
    ErrorCode.WRITE_TIMEOUT,
}


class Doubt(IntEnum):
    """The reason why a write that has only failed so far may apply anyway."""

    NONE = auto()
    PROXY = auto()
    """A proxy may have sent another copy. Nodes recognise that, so a retry needs no age, which a busy key refuses."""
    ATTEMPT = auto()
    """An attempt of the client's own may apply."""


@dataclass(frozen=True)
class Failure:
    """The failure of one attempt."""

    code: ErrorCode
    detail: str
    may_apply: bool
    reason: ErrorReason | None = None
    request_id: str | None = None
    retry_after: float = 0
    condition: int | None = None
    explain: Explain | None = None
    is_recorded: bool = False
    """Whether the key has recorded this rejection under the idempotency key."""
    is_unproven: bool = False
    """Whether this refusal may be the answer to a proxy's repeat."""
    etag: str | None = None
    current: dict[str, Any] | None = field(default=None, repr=False)
    """The encoded value that has failed a condition."""

    def doubt_after(self, earlier: Doubt) -> Doubt:
        """Returns the doubt about a write after this failure, given that from its earlier attempts."""
        # The record, or the receipt of a transaction's failed condition, also keeps an earlier attempt from applying.
        if self.is_recorded or self.condition is not None:
            return Doubt.NONE
        return Doubt.ATTEMPT if self.may_apply else max(earlier, Doubt.PROXY if self.is_unproven else Doubt.NONE)

    def resolves_repeat(self, first_attempt_at: float | None) -> bool:
        """Returns whether this failure of a repeat shows that the first call did not apply."""
        # Without the age of the first call, the key cannot know whether it has forgotten that.
        return self.condition is not None or (self.is_recorded and first_attempt_at is not None)

    def error(
        self, *, may_apply: bool, idempotency_key: str | None, context: str | None, first_attempt_at: float | None
    ) -> "RequestError":
        """Returns the error of a call that ended with this failure. `may_apply` covers all its attempts."""
        if may_apply:
            return UnknownOutcomeError(self, idempotency_key, context, first_attempt_at)
        if self.code is ErrorCode.PRECONDITION_FAILED:
            return ConditionFailedError(self)
        if self.code is ErrorCode.CURSOR_EXPIRED:
            return CursorExpiredError(self)
        if self.reason is ErrorReason.INCOMPLETE_LISTING:
            return IncompleteListingError(self)
        return NotAppliedError(self)

    @property
    def is_transient(self) -> bool:
        return self.code in _TRANSIENT and self.reason is not ErrorReason.RETRY_TOO_OLD


class QuorateError(Exception):
    """The base of this package's errors. Invalid arguments raise `TypeError` or `ValueError` instead."""


class RequestError(QuorateError):
    """A failed request: either a `NotAppliedError` or an `UnknownOutcomeError`."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure)
        self.code = failure.code
        self.reason = failure.reason
        self.detail = failure.detail
        self.request_id = failure.request_id
        self.retry_after = failure.retry_after
        """Seconds that the node asked clients to wait."""
        self.is_transient = failure.is_transient
        """Whether the same request could succeed later."""
        self.explain = failure.explain
        """With `explain=True`, the report of the last attempt, if its response had one."""

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


class NotAppliedError(RequestError):
    """A request that changed nothing and never will."""


class UnknownOutcomeError(RequestError):
    """A write that may have been applied, or may be later."""

    def __init__(
        self,
        failure: Failure,
        idempotency_key: str | None = None,
        context: str | None = None,
        first_attempt_at: float | None = None,
    ) -> None:
        super().__init__(failure)
        options = {
            "idempotency_key": idempotency_key,
            "context": context,
            "repeat": True,
            "first_attempt_at": first_attempt_at,
        }
        self.retry_options: dict[str, Any] = {name: value for name, value in options.items() if value}
        """The options with which the same write can be repeated without applying twice."""

    def __str__(self) -> str:
        return f"{super().__str__()} (the write may have been applied)"


class ConditionFailedError(NotAppliedError):
    """A write whose condition did not hold."""

    # This keeps it out of a pickle, because its codec may be impossible to pickle.
    __slots__ = ("current",)

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure)
        self.condition = failure.condition
        """In a transaction, the position of the first condition that did not hold."""
        self.etag = failure.etag
        """The ETag of the key's value, or `None` if it has none. A transaction reports none."""
        self.current: Sibling[Any] | None = None
        """That value. It can be `None` although there is an `etag`, for example above 16 KiB or in a batch."""


class CursorExpiredError(NotAppliedError):
    """A feed that has lost changes after its cursor. Discard the copy, and start without a cursor."""


class SiblingsError(QuorateError):
    """An attempt to get the one value of a key that has several."""


class SupersededError(QuorateError):
    """An update that was superseded in a bucket with `order_by`, and has no higher value to return."""


class IncompleteListingError(NotAppliedError):
    """A listing or count that would omit keys, because some partitions have too few reachable replicas."""


class IndexNotReadyError(QuorateError):
    """An index that was created, but is not ready: its build continues, or a value has too many array elements."""


class LockLostError(QuorateError):
    """A lock that may have passed to another client."""


@contextmanager
def unknown_if_repeat(options: Mapping[str, Any]) -> Iterator[None]:
    """Keeps a failed repeat unknown, unless its failure shows that the first call did not apply."""
    try:
        yield
    except NotAppliedError as error:
        if options.get("repeat") and not error.args[0].resolves_repeat(options.get("first_attempt_at")):
            raise UnknownOutcomeError(
                error.args[0], options["idempotency_key"], options.get("context"), options.get("first_attempt_at")
            ) from None
        raise
