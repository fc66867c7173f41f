"""The plan that deletes a prefix or range, page by page."""

from types import EllipsisType
from typing import Any, TypedDict

from . import _wire as wire
from ._bucket import BucketCore
from ._errors import NotAppliedError, UnknownOutcomeError
from ._http import Response
from ._operations import Duration, Key, Level, checked
from ._plan import Plan


class DeleteRangeOptions(TypedDict, total=False):
    r: Level
    w: Level
    page_size: int
    timeout: Duration
    """The time for each page."""


def _decode(response: Response) -> tuple[int, str | None]:
    page = response.json()
    return page["deleted"], page["cursor"]


def delete_range(
    bucket: BucketCore[Any], options: DeleteRangeOptions, *, prefix: Key, start: Key = "", end: Key | EllipsisType = ...
) -> Plan[int]:
    given = bucket.defaults | checked(options, DeleteRangeOptions)
    for name, bound in (("prefix", prefix), ("start", start), ("end", end)):
        # A bound that is None by mistake must not widen the range.
        if bound is None:
            raise TypeError(f"{name} must be str or bytes, got None; omit a bound that should not apply")
    query = {
        "prefix_b64": wire.encode_key(prefix, is_prefix=True) or None,
        "start_b64": wire.encode_key(start, is_prefix=True) or None,
        "end_b64": None if end is ... else wire.encode_key(end),
        "limit": given.get("page_size"),
        "r": given.get("r"),
        "w": given.get("w"),
    }
    if not (prefix or start) and end is ...:
        raise ValueError("a delete needs a non-empty prefix, start or end; to delete all keys, purge the bucket")
    request = wire.Request("DELETE", f"/v1/buckets/{bucket.name}/keys", writes=True)
    request.query = {name: value for name, value in query.items() if value is not None}
    total = 0
    bucket.cache.activity.loads.record_write()
    try:
        while True:
            deleted, cursor = yield from bucket.nodes.call(request, _decode, given.get("timeout"))
            total += deleted
            if cursor is None:
                return total
            request.query["cursor"] = cursor
    except NotAppliedError as error:
        # Earlier pages have been applied.
        if "cursor" in request.query:
            raise UnknownOutcomeError(error.args[0]) from None
        raise
    finally:
        if bucket.near:
            bucket.near.table.remove_bucket(bucket.name)
