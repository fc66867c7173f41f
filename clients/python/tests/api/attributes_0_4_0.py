"""The attributes of release 0.4.0 that `guard.py` cannot see, because only mypy infers them. Never edit this file."""

from typing import Any, assert_type

import quorate
from quorate import Codec, ErrorCode, ErrorReason, Key

assert_type(quorate.BYTES, Codec[bytes])
assert_type(quorate.TEXT, Codec[str])
assert_type(quorate.JSON, Codec[Any])


def request_error(error: quorate.RequestError) -> None:
    assert_type(error.code, ErrorCode)
    assert_type(error.reason, ErrorReason | None)
    assert_type(error.detail, str)
    assert_type(error.request_id, str | None)
    assert_type(error.retry_after, float)
    assert_type(error.is_transient, bool)


def specific_errors(unknown: quorate.UnknownOutcomeError, failed: quorate.ConditionFailedError) -> None:
    assert_type(unknown.retry_options, dict[str, Any])
    assert_type(failed.condition, int | None)


def operations(operation: quorate.Operation[str]) -> list[quorate.Operation[str]]:
    assert_type(operation.key, Key)
    assert_type(operation.options, dict[str, Any])
    return [quorate.Get("k"), quorate.Put("k", "v"), quorate.Delete("k"), quorate.Patch("k"), quorate.Increment("k")]
