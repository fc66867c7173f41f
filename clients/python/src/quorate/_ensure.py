"""The plan that creates a bucket or changes some of its settings.

One PATCH does that. If its node reaches no majority, the node's own settings decide, so that an application can start.
The result is then unconfirmed, unless another endpoint reaches one.

A client remembers the settings of its caches. If the cluster loses one, the name becomes a store bucket, which would
keep cached values permanently and could then not become a cache. The client therefore creates it again.
"""

import logging
import time
from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any, Literal, TypedDict

from . import _wire as wire
from ._bucket import BucketCore, Settings
from ._cache_state import not_a_cache_error
from ._codecs import encode_json
from ._errors import NotAppliedError, RequestError, UnknownOutcomeError
from ._http import Response
from ._operations import Duration, Level
from ._plan import Plan, Signal, Sleep, backoff
from ._wire import Document

_DURATIONS = ("ttl", "negative_ttl", "stale_while_revalidate", "stale_if_error", "origin_timeout")
# For these, `None` removes the setting. For any other, it is the same as omitting it.
_GUARD_RAILS = ("max_rate", "max_bytes", "protected")
_NOT_RESETTABLE = ("mode", "role", "group_by", "order_by", "ignore_unreachable", "reset")

_RESTORE_TIMEOUT = 30
# A frozen node holds a request for half of its time, so the first request gets only this long.
_FIRST_TIMEOUT = 10

_LOG = logging.getLogger("quorate")


class BucketSettings(TypedDict, total=False):
    """The settings of a bucket. The node checks them, so those of a newer release work too."""

    n: int
    regions: Mapping[str, int]
    only_listed_regions: bool
    mode: Literal["siblings", "lww", "linearizable", "counter", "set", "map"]
    group_by: str
    order_by: str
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


def _names_to_reset(settings: Mapping[str, Any]) -> list[str]:
    names = settings.get("reset") or ()
    if isinstance(names, str) or not isinstance(names, Collection) or not all(isinstance(n, str) for n in names):
        raise TypeError(f"reset must be a list of setting names, got {names!r}")
    resettable = [name for name in BucketSettings.__annotations__ if name not in _NOT_RESETTABLE]
    for name in names:
        if name not in resettable and not name.startswith("regions."):
            raise ValueError(f"cannot reset {name!r}; expected regions.NAME or one of {', '.join(resettable)}")
    return [*names, *(name for name in _GUARD_RAILS if name in settings and settings[name] is None)]


def _encode(name: str, value: Any) -> Any:
    if name == "regions":
        if not isinstance(value, Mapping):
            raise TypeError(f"regions must map region names to replica counts, got {value!r}")
        return dict(value)
    if name not in _DURATIONS or (name == "ttl" and value == "never"):
        return value
    return wire.format_duration(wire.seconds(name, value)) if value else "0ms"


def ensure(bucket: BucketCore[Any], settings: BucketSettings, timeout: Duration) -> Plan[bool]:
    """Returns whether a majority has confirmed the settings."""
    named = {name: _encode(name, value) for name, value in settings.items() if value is not None and name != "reset"}
    reset = _names_to_reset(settings)
    try:
        is_confirmed = yield from _patch(bucket, {**named, "reset": reset}, timeout)
    except RequestError as error:
        # An outage does not show that the settings are invalid.
        if error.is_transient:
            _remember(bucket, named, reset)
        raise
    _remember(bucket, named, reset)
    return is_confirmed


def log_unconfirmed(bucket: str) -> None:
    _LOG.warning("the settings of bucket %s are unconfirmed and may be outdated: the node reaches no majority", bucket)


def _remember(bucket: BucketCore[Any], named: Document, reset: list[str]) -> None:
    cache = bucket.cache
    kept = {name: value for name, value in cache.ensured.items() if name not in reset}
    regions = {region: n for region, n in kept.pop("regions", {}).items() if f"regions.{region}" not in reset}
    regions |= named.get("regions", {})
    cache.ensured = kept | named | ({"regions": regions} if regions else {})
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
            yield from _patch(bucket, bucket.cache.ensured, _RESTORE_TIMEOUT)
        except RequestError as error:
            bucket.report("settings_lost", None, error)
            # The write that waits for this has not been sent.
            raise NotAppliedError(error.args[0]) from None
    finally:
        restored.set()


def _patch(bucket: BucketCore[Any], body: Document, timeout: Duration) -> Plan[bool]:
    """Sends the request until its timeout, because the cluster may be starting together with the application."""

    def decode(response: Response) -> bool:
        bucket.settings_by_bucket[bucket.name] = Settings.decode(response)
        view = response.json()
        if response.status == HTTPStatus.CREATED and (warning := view.get("placement", {}).get("warning")):
            _LOG.warning("%s", warning)
        return bool(view["confirmed"])

    def time_left() -> float:
        return max(deadline - time.monotonic(), 0.001)

    deadline = time.monotonic() + wire.seconds("timeout", timeout)
    request = wire.Request("PATCH", f"/v1/buckets/{bucket.name}", body=encode_json(body), writes=True)
    failures = 0
    may_apply = False
    while True:
        try:
            if (yield from bucket.nodes.call(request, decode, min(_FIRST_TIMEOUT * (failures + 1), time_left()))):
                return True
            break
        except RequestError as error:
            may_apply |= isinstance(error, UnknownOutcomeError)
            delay = error.retry_after + backoff(failures)
            if not error.is_transient or delay >= time_left():
                if may_apply:
                    raise UnknownOutcomeError(error.args[0]) from None
                raise
            failures += 1
        yield Sleep(delay)

    if len(bucket.nodes.endpoints) == 1:
        return False
    try:
        request = replace(request, query={"confirm": "true"}, is_optional=True)
        return (yield from bucket.nodes.call(request, decode, min(_FIRST_TIMEOUT, time_left())))
    except RequestError as error:
        if not error.is_transient:
            raise
        return False
