"""Plans that create, list and drop secondary indexes."""

import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal

from . import _wire as wire
from ._bucket import BucketCore
from ._codecs import encode_json
from ._errors import ErrorCode, IndexNotReadyError, RequestError, UnknownOutcomeError
from ._http import Response
from ._operations import Duration
from ._plan import Plan, Sleep, backoff
from ._wire import Document

IndexScope = Literal["bucket", "group"]

_REQUEST_TIMEOUT = 30


@dataclass(frozen=True)
class IndexProgress:
    """The progress of an index on one member."""

    node: str
    state: Literal["building", "built", "unreachable"]
    percent: int
    not_indexed: int
    """The member's current values that have no row, unless an empty array is the only cause."""
    truncated: int
    """The member's values with more than 1,000 array elements. Queries fail until they are shortened or deleted."""
    bytes: int
    """The size of the member's index entries."""
    counted: bool
    """Whether `not_indexed`, `truncated` and `bytes` are complete."""


@dataclass(frozen=True)
class IndexStatus:
    """An index, and the progress of its build."""

    name: str
    fields: list[str]
    scope: IndexScope
    ready: bool
    """Whether enough reachable replicas have built the index for a query at the bucket's `r`."""
    members: list[IndexProgress]
    version: int
    """The version of the rules: 2 for a new index. In version 1, only the first field may be an array."""


def check_index_name(name: str) -> str:
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}", name):
        raise ValueError(f"invalid index name {name!r}; use a letter or digit, then up to 63 of A-Z a-z 0-9 . _ -")
    return name


def _path(bucket: BucketCore[Any], name: str) -> str:
    return f"/v1/buckets/{bucket.name}/indexes/{check_index_name(name)}"


def _decode_status(body: Document) -> IndexStatus:
    known = IndexProgress.__annotations__.keys()
    members = [IndexProgress(**{name: member[name] for name in known}) for member in body["members"]]
    return IndexStatus(body["name"], body["fields"], body["scope"], body["ready"], members, body["version"])


def ensure_index(
    bucket: BucketCore[Any], name: str, fields: str | Sequence[str], scope: IndexScope, timeout: Duration
) -> Plan[IndexStatus]:
    def time_left() -> float:
        return min(max(deadline - time.monotonic(), 0.001), _REQUEST_TIMEOUT)

    def send(request: wire.Request) -> Plan[IndexStatus]:
        return bucket.nodes.call(request, lambda response: _decode_status(response.json()), time_left())

    if not isinstance(fields, Sequence):
        raise TypeError(f"fields must be a JSON Pointer or a list of them, got {fields!r}")
    path = _path(bucket, name)
    pointers = [fields] if isinstance(fields, str) else list(fields)
    deadline = time.monotonic() + wire.seconds("timeout", timeout)
    # An index that exists needs neither the manage right nor a majority.
    status = {index.name: index for index in (yield from indexes(bucket, time_left()))}.get(name)
    if status is None or status.fields != pointers or status.scope != scope:
        body = encode_json({"fields": pointers, "scope": scope})
        status = yield from send(wire.Request("PUT", path, body=body, writes=True))
    polls = 0
    cause: RequestError | None = None
    while not status.ready:
        is_building = any(member.state == "building" for member in status.members)
        if not is_building and any(member.truncated for member in status.members):
            raise IndexNotReadyError(
                f"index {name} of bucket {bucket.name} answers no queries, because some values have more than 1,000 "
                "array elements; shorten or delete them, or drop the index"
            )
        polls += 1
        delay = backoff(polls) + (cause.retry_after if cause else 0)
        if time.monotonic() + delay >= deadline:
            raise IndexNotReadyError(
                f"index {name} of bucket {bucket.name} is not ready yet; see indexes(), or call again to wait longer"
            ) from cause
        yield Sleep(delay)
        try:
            status = yield from send(wire.Request("GET", path))
            cause = None
        except RequestError as error:
            # After a failover, the next node may not have the definition yet.
            if not (error.is_transient or error.code is ErrorCode.NOT_KNOWN):
                raise
            cause = error
    return status


def indexes(bucket: BucketCore[Any], timeout: Duration | None) -> Plan[list[IndexStatus]]:
    def decode(response: Response) -> list[IndexStatus]:
        return [_decode_status(index) for index in response.json()["indexes"]]

    request = wire.Request("GET", f"/v1/buckets/{bucket.name}/indexes")
    return bucket.nodes.call(request, decode, bucket.defaults.get("timeout") if timeout is None else timeout)


def drop_index(bucket: BucketCore[Any], name: str, timeout: Duration) -> Plan[None]:
    try:
        yield from bucket.nodes.call(wire.Request("DELETE", _path(bucket, name), writes=True), lambda _: None, timeout)
    except UnknownOutcomeError as error:
        # An attempt whose response was lost has dropped it.
        if error.code is not ErrorCode.NOT_KNOWN:
            raise
