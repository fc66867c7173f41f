"""The plan for a read through the near cache."""

import time
from contextlib import suppress
from dataclasses import replace
from typing import Any, TypeVar, cast

from . import _wire as wire
from ._bucket import BucketCore
from ._codecs import BYTES
from ._errors import ErrorCode, Failure, NotAppliedError, RequestError
from ._moment import Moment
from ._near_cache import SINGLE_REPLICA, NearCache
from ._near_table import Cached, Fetch
from ._operations import Get
from ._plan import Plan, Sleep
from ._results import ReadResult, Sibling
from ._wire import Document

T = TypeVar("T")

# Seconds between attempts to fetch an entry again after a reset, while the cluster is unavailable.
_REFETCH_DELAY = 1


def get(bucket: BucketCore[T], operation: Get) -> Plan[ReadResult[T]]:
    return (yield from near_read(bucket, operation)) or (yield from bucket.read(operation))


def near_read(bucket: BucketCore[T], operation: Get) -> Plan[ReadResult[T] | None]:
    """Returns `None` if the client has no near cache, or the read needs several replicas or has `explain`."""
    near = bucket.near
    if near is None or near.is_closed:
        return None
    document = bucket.encode(operation)
    if document.get("explain"):
        return None
    inherits_level = "r" not in document
    if inherits_level:
        settings = bucket.settings_by_bucket.get(bucket.name)
        # A hit must work in an outage, so it does not refresh the settings.
        if settings is None or settings.r not in SINGLE_REPLICA:
            settings = yield from bucket.settings(document.get("timeout"))
        document["r"] = settings.r
    if document["r"] not in SINGLE_REPLICA:
        return None
    entry, is_fetched = yield from _find_or_fetch(bucket, near, document)
    if is_fetched and inherits_level:
        with suppress(RequestError):
            yield from bucket.settings(document.get("timeout"))
    # Each reader gets its own copy of whatever is mutable.
    result = entry.result
    siblings = [
        Sibling(sibling.data, sibling.content_type, dict(sibling.meta), sibling.expires_at, bucket.codec)
        for sibling in result.siblings
    ]
    return replace(cast(ReadResult[T], result), siblings=siblings)


def _find_or_fetch(bucket: BucketCore[Any], near: NearCache, document: Document) -> Plan[tuple[Cached, bool]]:
    """Returns the entry, and whether this read has got it from a node."""
    table = near.table
    name = bucket.object_name(document["key_b64"])
    floors = bucket.floors.get(document["key_b64"]) if bucket.floors else []
    arrived = Moment.now()
    deadline = arrived.monotonic + wire.seconds("timeout", document.get("timeout", bucket.nodes.timeout))
    own = Fetch()
    while isinstance(found := table.find(name, floors, Moment.now(), own), Fetch):
        if found is own:
            previous = table.peek(name)
            try:
                usable = previous if previous and previous.meets(floors) else None
                found = own.entry = yield from _fetch(bucket, near, document, deadline, usable)
            finally:
                table.finish(name, own)
            if found is not previous:
                return found, True
            break
        yield Sleep(max(deadline - time.monotonic(), 0), until=found.done)
        if not found.done.is_set:
            detail = "timed out waiting for an earlier read of the key to fill the near cache"
            raise NotAppliedError(Failure(ErrorCode.READ_TIMEOUT, detail, may_apply=False))
        # This read began before any removal of the fetch, so it can use the result even if that was not stored.
        if found.entry and found.entry.is_fresh(arrived) and found.entry.meets(floors):
            table.count_hit()
            found = found.entry
            break
    if bucket.floors:
        bucket.floors.record(document["key_b64"], floors, found.floor)
    return found, False


def _fetch(
    bucket: BucketCore[Any], near: NearCache, document: Document, deadline: float, previous: Cached | None
) -> Plan[Cached]:
    """Reads a key. An outage causes a reset, which must not cost the `previous` entry that would have bridged it."""

    def decode(body: Document) -> Cached:
        result = wire.decode_read(document["key_b64"], body, BYTES)
        lifetimes = [sibling.expires_at.timestamp() - began.wall for sibling in result.siblings if sibling.expires_at]
        return Cached(result, body["floor"], began, max(min([near.max_staleness, *lifetimes]), 0), epoch)

    epoch = yield from near.epoch(bucket.name, (deadline - time.monotonic()) / 4)
    began = Moment.now()
    timeout = max(deadline - began.monotonic, 0.001)
    if previous and not previous.is_expired():
        # The readers that wait for this one must get the previous entry before they time out.
        timeout /= 2
    try:
        return (yield from bucket.send({**document, "timeout": timeout}, decode))
    except RequestError as error:
        if not error.is_transient or not previous or previous.is_expired():
            raise
        previous.retry_at = previous.began.elapsed() + _REFETCH_DELAY
        return previous
