"""Plans for transactions."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Generic, TypedDict, TypeVar, Unpack

from . import _wire as wire
from ._bucket import BucketCore
from ._codecs import encode_json
from ._errors import ConditionFailedError, unknown_if_repeat
from ._explain import decode_explain
from ._http import Response
from ._inheritance import inherit
from ._operations import Delete, Duration, Get, Key, Operation, Put, PutOptions, checked
from ._plan import Plan, Sleep, backoff
from ._results import Entry
from ._session import LATEST
from ._wire import Document

T = TypeVar("T")

Conditions = Mapping[Key, str | bool]
"""For each key, the ETag that it must have, or whether it must have a value."""

_FIELDS = ("op", "key_b64", "value_b64", "content_type", "meta", "ttl", "expires_at", "inherit", "increment")


class TransactOptions(TypedDict, total=False):
    timeout: Duration
    idempotency_key: str
    repeat: bool
    first_attempt_at: float
    explain: bool


def _encode(bucket: BucketCore[T], operation: Operation[T]) -> Document:
    for name in operation.options.keys() - _FIELDS:
        raise TypeError(f"an operation in a transaction cannot have the option {name!r}")
    document = {name: value for name, value in bucket.encode(operation).items() if name in _FIELDS}
    if "increment" in document:
        document |= {"op": "increment", "amount": document.pop("increment")}
    return document


def _encode_condition(key: Key, expected: str | bool) -> Document:
    if not isinstance(expected, str | bool):
        raise TypeError(f"the condition on {key!r} must be an ETag, True or False, got {expected!r}")
    return {"key_b64": wire.encode_key(key), "exists" if isinstance(expected, bool) else "etag": expected}


def transact(
    bucket: BucketCore[T], operations: Iterable[Operation[T]], conditions: Conditions, options: TransactOptions
) -> Plan[list[Entry[T]]]:
    return _send(bucket, [_encode(bucket, operation) for operation in operations], conditions, options)


def _send(
    bucket: BucketCore[T], documents: list[Document], conditions: Conditions, options: TransactOptions
) -> Plan[list[Entry[T]]]:
    def decode(response: Response) -> list[Entry[T]]:
        entries, answer = [], response.json()
        explain = decode_explain(answer.get("explain"))
        for document, result in zip(documents, answer["results"], strict=True):
            # The result of a put does not repeat its value.
            state = document | {name: value for name, value in result.items() if value is not None}
            if "value" in state:
                state["value_b64"] = wire.to_base64(state["value"].encode())
            siblings = [state] if result["etag"] else []
            entry = wire.decode_entry(wire.decode_key(document["key_b64"]), siblings, result["etag"], bucket.codec)
            entries.append(replace(entry, explain=explain))
        return entries

    given = bucket.defaults | checked(options, TransactOptions)
    body = {"conditions": [_encode_condition(*condition) for condition in conditions.items()], "ops": documents}
    request = wire.Request("POST", f"/v1/buckets/{bucket.name}/transaction", body=encode_json(body))
    request.writes = any(document["op"] != "get" for document in documents)
    request.first_attempt_at = given.get("first_attempt_at")
    request.explain = given.get("explain", False)
    if "durable" in given:
        request.query["durable"] = given["durable"]
    if "idempotency_key" in given:
        wire.check_header("idempotency_key", given["idempotency_key"])
        request.idempotency_key = given["idempotency_key"]
    written = [document["key_b64"] for document in documents if document["op"] != "get"]
    with unknown_if_repeat(given), bucket.invalidating(written):
        entries = yield from bucket.nodes.call(request, decode, given.get("timeout"))
        if bucket.near:
            # The response has no floor tokens.
            for key_b64 in written:
                bucket.near.floors.record(bucket.object_name(key_b64), [], LATEST)
        return entries


class BaseTransaction(Generic[T]):
    """One run of a transaction's function. Its reads become the conditions of its writes."""

    def __init__(self, bucket: BucketCore[T]) -> None:
        self._bucket = bucket
        self._reads: dict[str, Entry[T]] = {}
        self._writes: dict[str, Document] = {}
        self._inherited: dict[str, Entry[T]] = {}

    def put(self, key: Key, value: T, **options: Unpack[PutOptions]) -> None:
        """Stores a value at the commit. The options are `ttl`, `meta` and `content_type`.

        If this transaction has read the key, the value keeps those that are not set, as in `Bucket.update`.
        """
        key_b64 = wire.encode_key(key)
        put = Put(key, value, **options)
        if key_b64 in self._inherited:
            put = inherit(put, self._inherited[key_b64], self._bucket)
        self._writes[key_b64] = _encode(self._bucket, put)

    def delete(self, key: Key) -> None:
        """Removes a value at the commit."""
        key_b64 = wire.encode_key(key)
        # A later put creates a new value.
        self._inherited.pop(key_b64, None)
        self._writes[key_b64] = _encode(self._bucket, Delete(key))

    def _get(self, key: Key) -> Plan[T | None]:
        key_b64 = wire.encode_key(key)
        if write := self._writes.get(key_b64):
            return self._bucket.codec.decode(wire.from_base64(write["value_b64"])) if write["op"] == "put" else None
        if key_b64 not in self._reads:
            read = self._reads.setdefault(key_b64, (yield from self._bucket.read(Get(key, r="quorum"))))
            self._inherited[key_b64] = read
        return self._reads[key_b64].value

    def _commit(self, conflicts: int, *, discard_writes: bool = False) -> Plan[bool]:
        """Returns `False`, after a delay, if a read is no longer current."""
        conditions: Conditions = {entry.key: entry.etag or False for entry in self._reads.values()}
        writes = [] if discard_writes else list(self._writes.values())
        try:
            if conditions or writes:
                yield from _send(self._bucket, writes, conditions, {})
        except ConditionFailedError:
            yield Sleep(backoff(conflicts, cap=0.25))
            return False
        return True
