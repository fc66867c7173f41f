"""The plan that creates a bucket or changes some of its settings.

A PUT replaces all settings, so the plan reads them, merges the named ones, and writes on condition of the ETag. Two
writes at the same moment can both succeed despite that, and the later one wins. The plan therefore reads the settings
again after a write.
"""

import random
import time
from collections.abc import Mapping
from typing import Any, Literal, TypedDict

import httpx

from . import _wire as wire
from ._bucket import BucketCore, Settings
from ._codecs import encode_json
from ._errors import ErrorCode, RequestError, UnknownOutcomeError
from ._operations import Duration, Level
from ._plan import Plan, Sleep, backoff
from ._wire import Document

_DURATIONS = ("ttl", "negative_ttl", "stale_while_revalidate", "stale_if_error", "origin_timeout")
_READ_ONLY = (
    "bucket",
    "configured",
    "defaults",
    "generation",
    "layout",
    "waits_for",
    "etag",
    "max_clock_drift",
    "placement",
)

# The range of seconds from a write to its check, in which a concurrent write completes.
_CHECK_DELAY = (0.25, 0.75)
# If this many writes leave the same settings, the node has them in another spelling, or another client restores them.
_MAX_FUTILE_WRITES = 2


class BucketSettings(TypedDict, total=False):
    """The settings of a bucket. The node checks them, so those of a newer release work too."""

    n: int
    regions: Mapping[str, int]
    only_listed_regions: bool
    mode: Literal["siblings", "lww", "linearizable", "counter", "set", "map"]
    group_by: str
    role: Literal["store", "cache"]
    r: Level
    w: Level
    blind_writes: Literal["sibling", "reject", "overwrite"]
    sloppy: bool
    changes: bool
    ttl: Duration | Literal["never"]
    max_value: int
    max_siblings: int
    max_object: int
    origin: str
    backing: str
    stale_while_revalidate: Duration
    stale_if_error: Duration
    negative_ttl: Duration
    ttl_jitter: int
    origin_timeout: Duration


def _encode(name: str, value: Any) -> Any:
    if name == "regions" and not isinstance(value, Mapping):
        raise TypeError(f"regions must map region names to replica counts, got {value!r}")
    if name not in _DURATIONS or (name == "ttl" and value == "never"):
        return value
    return wire.format_duration(wire.seconds(name, value)) if value else "0ms"


def _comparable(name: str, value: Any) -> Any:
    """Returns one form for a setting as it is sent and as a node reports it."""
    if name in _DURATIONS:
        return None if value in (None, "never") else round(wire.parse_duration(value) * 1000)
    if name in ("changes", "only_listed_regions"):
        return value or False
    return str(value) if name in ("r", "w") else value


def _own_settings(view: Document) -> Document:
    """Returns the settings that a bucket does not inherit."""
    if not view["configured"]:
        return {}
    return {name: value for name, value in view.items() if name not in _READ_ONLY and name not in view["defaults"]}


def ensure(bucket: BucketCore[Any], settings: BucketSettings, timeout: Duration) -> Plan[None]:
    def decode(response: httpx.Response) -> tuple[str | None, Document]:
        bucket.settings_by_bucket[bucket.name] = Settings.decode(response)
        view = response.json()
        return view["etag"], _own_settings(view)

    def time_left() -> float:
        return max(deadline - time.monotonic(), 0.001)

    named = {name: _encode(name, value) for name, value in settings.items() if value is not None}
    deadline = time.monotonic() + wire.seconds("timeout", timeout)
    read_timeout = wire.seconds("timeout", bucket.defaults.get("timeout", bucket.nodes.timeout))
    path = f"/v1/buckets/{bucket.name}"
    conflicts = 0
    may_apply = False
    replaced: list[Document] = []
    while True:
        try:
            etag, own = yield from bucket.nodes.call(wire.Request("GET", path), decode, min(read_timeout, time_left()))
            merged = own | named
            if "regions" in named:
                merged["regions"] = {**own.get("regions", {}), **named["regions"]}
            if own.get("only_listed_regions") and merged["only_listed_regions"]:
                merged["n"] = 0  # The node would ignore any other.
            holds = all(_comparable(name, own.get(name)) == _comparable(name, merged[name]) for name in named)
            if (etag and holds) or replaced.count(own) >= _MAX_FUTILE_WRITES:
                return
            headers = {"if-match": f'"{etag}"'} if etag else {"if-none-match": "*"}
            request = wire.Request("PUT", path, headers=headers, body=encode_json(merged), writes=True)
            yield from bucket.nodes.call(request, decode, time_left())
            replaced.append(own)
            may_apply = True
            delay = random.uniform(*_CHECK_DELAY)
            if 2 * delay >= time_left():
                return
        except RequestError as error:
            may_apply |= isinstance(error, UnknownOutcomeError)
            delay = error.retry_after + backoff(conflicts)
            if not (error.is_transient or error.code is ErrorCode.PRECONDITION_FAILED) or delay >= time_left():
                if may_apply:
                    raise UnknownOutcomeError(error.args[0]) from None
                raise
            conflicts += 1
        yield Sleep(delay)
