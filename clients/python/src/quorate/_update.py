"""The plan that replaces a key's siblings with a value that is computed from them."""

from collections.abc import Callable
from typing import Any, TypeVar

from ._bucket import BucketCore, Settings
from ._context_read import implies
from ._errors import ConditionFailedError, RequestError, SupersededError
from ._inheritance import inherit
from ._operations import Get, Key, Put, UpdateOptions, checked
from ._plan import Plan, Sleep, backoff
from ._results import ReadResult

T = TypeVar("T")
NO_HISTORY = "cache"
"""The context of a cache without a backing bucket. There, only a condition detects a concurrent write."""


def update(bucket: BucketCore[T], key: Key, function: Callable[[ReadResult[T]], T], options: UpdateOptions) -> Plan[T]:
    given = checked(options, UpdateOptions)
    allow_none = given.pop("allow_none", False)
    conflicts = 0
    while True:
        settings = yield from bucket.settings(given.get("timeout"))
        current = yield from _read(bucket, key, given, settings)
        value = function(current)
        if value is None and not allow_none:
            raise TypeError("the function returned None; return the new value, or pass allow_none=True to store null")

        put = inherit(Put(key, value, context=current.context, **given), current, bucket)
        if current.context == NO_HISTORY:
            put.options.update({"if_match": current.etag} if current.etag else {"if_absent": True})
        try:
            written = yield from bucket.write(put)
        except ConditionFailedError:
            yield Sleep(backoff(conflicts, cap=0.25))
            conflicts += 1
        else:
            return (yield from _read_winner(bucket, key, given, settings)) if written.superseded else value


def _read_winner(bucket: BucketCore[T], key: Key, given: dict[str, Any], settings: Settings) -> Plan[T]:
    """Returns the value that has superseded an update."""
    message = f"the update of key {key!r} was superseded, and the key is deleted, has expired or could not be read"
    try:
        winner = yield from _read(bucket, key, given, settings)
    except RequestError as error:
        # That error would say that nothing was applied, although an earlier attempt of the put may have been.
        raise SupersededError(message) from error
    if not winner.exists:
        raise SupersededError(message)
    return winner.values[0]


def _read(bucket: BucketCore[T], key: Key, given: dict[str, Any], settings: Settings) -> Plan[ReadResult[T]]:
    """Reads what both levels see, as before a put. The result depends on the read level, so it fails without that."""
    get = Get(key, **{name: value for name, value in given.items() if name in Get.allowed.__annotations__})
    levels = {"r": settings.r, "w": settings.w} | bucket.defaults | given
    if settings.max_clock_drift is not None:
        get.options["r"] = "quorum"
    elif not implies(levels["r"], levels["w"]):
        if not implies(levels["w"], levels["r"]):
            # The second read carries the floor of this one.
            bucket = bucket if bucket.floors else bucket.session()
            yield from bucket.read(get)
        get.options["r"] = levels["w"]
    return (yield from bucket.read(get))
