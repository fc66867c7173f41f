"""The plan that creates a bucket or changes some of its settings.

A PUT replaces all settings, so the plan reads them, merges the named ones, and writes on condition of the ETag. Of
concurrent writes with one ETag at most one succeeds, and the others start again.

A node that is cut off may have outdated settings. The node therefore first fetches them from a majority. If it cannot,
its own decide, so that an application can start, and the result is unconfirmed.

A client remembers the settings of its caches. If the cluster loses one, the name becomes a store bucket, which would
keep cached values permanently and could then not become a cache. The client therefore creates it again.
"""

import logging
import re
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from fractions import Fraction
from functools import partial
from typing import Any, Literal, TypedDict, cast

from . import _wire as wire
from ._bucket import BucketCore, Settings
from ._cache_state import not_a_cache_error
from ._codecs import encode_json
from ._errors import ErrorCode, NotAppliedError, RequestError, UnknownOutcomeError
from ._http import Response
from ._operations import Duration, Level
from ._plan import Plan, Signal, Sleep, backoff
from ._wire import Document

_DURATIONS = ("ttl", "negative_ttl", "stale_while_revalidate", "stale_if_error", "origin_timeout")
_SIZES = ("max_value", "max_object", "max_bytes")
_SIZE_UNITS = {"b": 1, "kb": 10**3, "mb": 10**6, "gb": 10**9, "tb": 10**12}
_SIZE_UNITS |= {"kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40}
# The values that remove the guard rails. A node keeps one that is omitted or null, and omits one that is not set.
_NO_GUARD_RAILS = {"max_rate": 0, "max_bytes": 0, "protected": False}
_KEPT_IF_OMITTED = _NO_GUARD_RAILS | {"changes": False, "only_listed_regions": False}
_NOT_RESETTABLE = ("mode", "role", "group_by", "ignore_unreachable", "reset")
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

_RESTORE_TIMEOUT = 30

_LOG = logging.getLogger("quorate")

_View = tuple[str | None, Document]
"""A bucket's ETag and own settings."""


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
    max_value: int | str
    max_siblings: int
    max_object: int | str
    max_rate: int | None
    """Requests per second over all nodes. 0 or `None` removes the limit."""
    max_bytes: int | str | None
    """Bytes, or a size such as `"1GiB"`. 0 or `None` removes the limit."""
    protected: bool | None
    """Whether the bucket refuses to be purged, deleted or flushed. `None` is the same as `False`."""
    origin: str
    backing: str
    stale_while_revalidate: Duration
    stale_if_error: Duration
    negative_ttl: Duration
    ttl_jitter: int
    origin_timeout: Duration
    ignore_unreachable: bool
    """Whether to create the bucket although unreachable members may have keys that it would hide. Not stored."""
    reset: Collection[str]
    """The settings that return to their defaults, such as `["ttl", "regions.eu"]`."""


def _names_to_reset(settings: Mapping[str, Any]) -> set[str]:
    names = settings.get("reset") or ()
    if isinstance(names, str) or not isinstance(names, Collection) or not all(isinstance(n, str) for n in names):
        raise TypeError(f"reset must be a list of setting names, got {names!r}")
    resettable = [name for name in BucketSettings.__annotations__ if name not in _NOT_RESETTABLE]
    for name in names:
        if name not in resettable and not name.startswith("regions."):
            raise ValueError(f"cannot reset {name!r}; expected regions.NAME or one of {', '.join(resettable)}")
    return {*names, *(name for name in _NO_GUARD_RAILS if name in settings and settings[name] is None)}


def _merge(own: Document, reset: set[str], named: Document) -> Document:
    """Resets some of a bucket's own settings, and then adds the named ones."""
    kept = {name: value for name, value in own.items() if name not in reset}
    merged = kept | {name: off for name, off in _KEPT_IF_OMITTED.items() if name in reset and name in own} | named
    if "regions" in own or "regions" in named:
        regions = {region: n for region, n in kept.get("regions", {}).items() if f"regions.{region}" not in reset}
        merged["regions"] = {**regions, **named.get("regions", {})}
    return merged


def _named(settings: BucketSettings) -> Document:
    return {name: value for name, value in settings.items() if value is not None and name != "reset"}


def _encode(name: str, value: Any) -> Any:
    if name == "regions" and not isinstance(value, Mapping):
        raise TypeError(f"regions must map region names to replica counts, got {value!r}")
    if name not in _DURATIONS or (name == "ttl" and value == "never"):
        return value
    return wire.format_duration(wire.seconds(name, value)) if value else "0ms"


def _parse_size(text: str) -> int | str:
    """Returns the bytes, or the text itself if it is no size, so that the node rejects it."""
    if re.fullmatch(r"[0-9]+", text):
        return int(text)
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)\s*([a-z]+)", text.strip().lower())
    return int(Fraction(match[1]) * _SIZE_UNITS[match[2]]) if match and match[2] in _SIZE_UNITS else text


def _comparable(name: str, value: Any) -> Any:
    """Returns one form for a setting as it is sent and as a node reports it."""
    if name in _DURATIONS:
        return None if value in (None, "never") else round(wire.parse_duration(value) * 1000)
    if name in _SIZES and isinstance(value, str):
        return _parse_size(value)
    if name in _NO_GUARD_RAILS and value is None:
        return _NO_GUARD_RAILS[name]
    if name in ("changes", "only_listed_regions", "sloppy"):
        return value or False
    return str(value) if name in ("r", "w") else value


def _own_settings(view: Document) -> Document:
    """Returns the settings that a bucket does not inherit."""
    if not view["configured"]:
        return {}
    return {name: value for name, value in view.items() if name not in _READ_ONLY and name not in view["defaults"]}


def ensure(bucket: BucketCore[Any], settings: BucketSettings, timeout: Duration) -> Plan[bool]:
    """Returns whether a majority has confirmed the settings."""
    try:
        is_confirmed = yield from _write_until_set(bucket, settings, timeout)
    except RequestError as error:
        # An outage does not show that the settings are invalid.
        if error.is_transient:
            _remember(bucket, settings)
        raise
    _remember(bucket, settings)
    return is_confirmed


def log_unconfirmed(bucket: str) -> None:
    _LOG.warning("the settings of bucket %s are unconfirmed and may be outdated: the node reaches no majority", bucket)


def _remember(bucket: BucketCore[Any], settings: BucketSettings) -> None:
    cache = bucket.cache
    cache.ensured = _merge(cache.ensured, _names_to_reset(settings), _named(settings))
    cache.restore = partial(_restore, bucket) if cache.ensured.get("role") == "cache" else None


def _restore(bucket: BucketCore[Any]) -> Plan[None]:
    """Creates a cache again if it is gone. An existing one stays as it is, because an operator may have changed it."""
    activity = bucket.cache.activity
    if activity.restored:
        yield Sleep(_RESTORE_TIMEOUT, until=activity.restored)
    restored = activity.restored = Signal()
    try:
        if (yield from bucket.settings(refresh=True)).is_cache:
            return
        bucket.report("settings_lost", None, not_a_cache_error(bucket.name))
        try:
            yield from _write_until_set(bucket, cast(BucketSettings, bucket.cache.ensured), _RESTORE_TIMEOUT)
        except RequestError as error:
            bucket.report("settings_lost", None, error)
            # The write that waits for this has not been sent.
            raise NotAppliedError(error.args[0]) from None
    finally:
        restored.set()


def _write_until_set(bucket: BucketCore[Any], settings: BucketSettings, timeout: Duration) -> Plan[bool]:
    def decode(response: Response) -> _View:
        bucket.settings_by_bucket[bucket.name] = Settings.decode(response)
        view = response.json()
        return view["etag"], _own_settings(view)

    def time_left() -> float:
        return max(deadline - time.monotonic(), 0.001)

    def read() -> Plan[tuple[_View, bool]]:
        """Returns the settings, and whether they are confirmed."""
        with suppress(RequestError):
            request = wire.Request("GET", path, {"confirm": "true"}, is_optional=True)
            return (yield from bucket.nodes.call(request, decode, min(read_timeout, time_left() / 2))), True
        return (yield from bucket.nodes.call(wire.Request("GET", path), decode, min(read_timeout, time_left()))), False

    named = {name: _encode(name, value) for name, value in _named(settings).items()}
    reset = _names_to_reset(settings)
    deadline = time.monotonic() + wire.seconds("timeout", timeout)
    read_timeout = wire.seconds("timeout", bucket.defaults.get("timeout", bucket.nodes.timeout))
    path = f"/v1/buckets/{bucket.name}"
    conflicts = 0
    may_apply = False
    while True:
        try:
            (etag, own), is_confirmed = yield from read()
            merged = _merge(own, reset, named)
            if own.get("only_listed_regions") and merged["only_listed_regions"]:
                merged["n"] = 0  # The node would ignore any other.
            names = {*named, *reset, "regions"} - {"ignore_unreachable"}
            holds = all(_comparable(name, own.get(name)) == _comparable(name, merged.get(name)) for name in names)
            if etag and holds:
                return is_confirmed
            headers = {"if-match": f'"{etag}"'} if etag else {"if-none-match": "*"}
            request = wire.Request("PUT", path, headers=headers, body=encode_json(merged), writes=True)
            yield from bucket.nodes.call(request, decode, time_left())
            # A write succeeds only once a majority has stored it.
            return True
        except RequestError as error:
            may_apply |= isinstance(error, UnknownOutcomeError)
            delay = error.retry_after + backoff(conflicts)
            if not (error.is_transient or error.code is ErrorCode.PRECONDITION_FAILED) or delay >= time_left():
                if may_apply:
                    raise UnknownOutcomeError(error.args[0]) from None
                raise
            conflicts += 1
        yield Sleep(delay)
