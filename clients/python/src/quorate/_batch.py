"""Plans for batches.

A node runs the operations of one request concurrently, so those on one key are sent in successive rounds.
"""

import time
import uuid
from collections.abc import Iterable, Iterator
from typing import TypeVar

from . import _wire as wire
from ._bucket import BucketCore
from ._codecs import encode_json
from ._context_read import ContextRead
from ._errors import LACKS_REPLICAS, Doubt, ErrorCode, ErrorReason, Failure, RequestError, UnknownOutcomeError
from ._http import Response
from ._operations import Operation
from ._plan import Plan, Sleep, backoff
from ._proxy import mark_if_unproven
from ._results import ReadResult, WriteResult
from ._wire import Document

T = TypeVar("T")
BatchResult = ReadResult[T] | WriteResult | RequestError
_Reply = ReadResult[T] | WriteResult | Failure

_MAX_OPERATIONS = 100
# By default, nginx accepts 1 MiB. The rest is left for floor tokens.
_MAX_BYTES = 768 << 10
# The fields that make a patch more than a plain increment.
_ORDERED_FIELDS = {"add", "remove", "set", "clear", "context", "if_match", "if_none_match"}


def batch(bucket: BucketCore[T], operations: Iterable[Operation[T]]) -> Plan[list[BatchResult[T]]]:
    operations = list(operations)
    documents = []
    for operation in operations:
        if "timeout" in operation.options:
            raise TypeError("an operation in a batch has no timeout of its own; set it on the bucket handle")
        document = bucket.encode(operation)
        document.pop("timeout", None)
        encode_json(document)  # Rejects an invalid patch before any round is sent.
        documents.append(document)

    # The operations of a batch cannot require a cache.
    if bucket.cache.restore and any(document["op"] != "get" for document in documents):
        yield from bucket.cache.restore()

    reads = {}
    for index, document in enumerate(documents):
        if read := (yield from bucket.context_read(operations[index], document)):
            reads[index] = read
    rounds = _rounds(documents)
    if not bucket.floors and (len(rounds) > 1 or any(read.needs_session() for read in reads.values())):
        # A round must see the earlier writes, even at levels whose quorums do not overlap.
        bucket = bucket.session()
    results: dict[int, BatchResult[T]] = {}
    unknown: dict[str, ErrorCode] = {}
    for indexes in rounds:
        for index in indexes:
            if code := unknown.get(documents[index]["key_b64"]):
                results[index] = _not_sent(documents[index], code)
        ready = {index: documents[index] for index in indexes if index not in results}
        # Each part is written right after its reads, because a session keeps the floors of only so many keys.
        for part in _split(ready):
            for index, result in (yield from _read_and_send(bucket, part, reads)).items():
                results[index] = result
                bucket.drop_outdated_settings(operations[index], result)
                if isinstance(result, UnknownOutcomeError):
                    unknown[documents[index]["key_b64"]] = result.code
    return [results[index] for index in range(len(documents))]


def _commute(first: Document, second: Document) -> bool:
    """Returns whether two operations on one key are both gets, or both plain increments with the same lifetime."""
    if all("increment" in document and not document.keys() & _ORDERED_FIELDS for document in (first, second)):
        return all(first.get(name) == second.get(name) for name in ("ttl", "keep_ttl"))
    return bool(first["op"] == second["op"] == "get")


def _rounds(documents: list[Document]) -> list[list[int]]:
    """Returns the positions of each round's operations."""
    rounds: dict[int, list[int]] = {}
    latest: dict[str, tuple[int, Document]] = {}
    for index, document in enumerate(documents):
        number, previous = latest.get(document["key_b64"], (0, None))
        if previous and not _commute(previous, document):
            number += 1
        latest[document["key_b64"]] = number, document
        rounds.setdefault(number, []).append(index)
    return list(rounds.values())


def _not_sent(document: Document, code: ErrorCode) -> RequestError:
    detail = "not sent, because an earlier operation on this key has an unknown outcome; resolve that one first"
    retry = {name: document.get(name) for name in ("idempotency_key", "context", "first_attempt_at")}
    return Failure(code, detail, may_apply=False).error(may_apply=document.get("repeat", False), **retry)


def _read_and_send(
    bucket: BucketCore[T], documents: dict[int, Document], context_reads: dict[int, ContextRead]
) -> Plan[dict[int, BatchResult[T]]]:
    results: dict[int, BatchResult[T]] = {}
    waiting = {index: context_reads[index] for index in documents if index in context_reads}
    while reads := {index: read for index, plan in waiting.items() if (read := plan.next_read())}:
        for index, found in (yield from _send_all(bucket, reads)).items():
            if isinstance(found, ReadResult):
                waiting[index].succeed(found.context)
            elif isinstance(found, RequestError) and (refusal := waiting[index].fail(found)):
                results[index] = refusal
                del waiting[index]

    remaining = {index: document for index, document in documents.items() if index not in results}
    return results | (yield from _send_all(bucket, remaining))


def _did_not_fit(reply: _Reply[T]) -> bool:
    """Returns whether the response had reached its limit of 8 MiB."""
    return isinstance(reply, Failure) and reply.reason is ErrorReason.BATCH_FULL


def _split(documents: dict[int, Document]) -> Iterator[dict[int, Document]]:
    part: dict[int, Document] = {}
    total = 0
    for index, document in documents.items():
        size = len(encode_json(document))
        if part and (len(part) == _MAX_OPERATIONS or total + size > _MAX_BYTES):
            yield part
            part, total = {}, 0
        part[index] = document
        total += size
    if part:
        yield part


def _send_all(bucket: BucketCore[T], documents: dict[int, Document]) -> Plan[dict[int, BatchResult[T]]]:
    headers = {} if any("idempotency_key" in document for document in documents.values()) else wire.FIRST_ATTEMPT
    for document in documents.values():
        document["bucket"] = bucket.name
        if document["op"] != "get":
            document.setdefault("idempotency_key", uuid.uuid4().hex)
    results: dict[int, BatchResult[T]] = {}
    for part in _split(documents):
        with bucket.invalidating([document["key_b64"] for document in part.values() if document["op"] != "get"]):
            results |= yield from _send_with_retries(bucket, part, headers)
    return results


def _send_with_retries(
    bucket: BucketCore[T], part: dict[int, Document], headers: dict[str, str]
) -> Plan[dict[int, BatchResult[T]]]:
    """Sends one request's operations, and again those that fail with a transient error."""
    timeout = wire.seconds("timeout", bucket.defaults.get("timeout", bucket.nodes.timeout))
    results: dict[int, BatchResult[T]] = {}
    optional = {index for index, document in part.items() if document.pop("is_optional", False)}
    first_attempts = {index: at for index, document in part.items() if (at := document.pop("first_attempt_at", 0))}
    repeats = {index: first_attempts.get(index) for index, document in part.items() if document.pop("repeat", False)}
    doubts = dict.fromkeys(part, Doubt.NONE)
    # The writes that carry their age.
    aged = set(first_attempts)
    attempt, deadline = 0, time.monotonic() + timeout
    rate_limited = 0
    pending = part
    retries: dict[int, Failure] = {}
    while True:
        documents = list(pending.values())
        sent_at = time.time()
        oldest = min((first_attempts[index] for index in pending.keys() & aged), default=None)
        time_left = max(deadline - time.monotonic(), 0.001)
        try:
            replies, doubt, node = yield from _send(bucket, documents, headers, time_left, oldest)
        except RequestError as error:
            doubt = Doubt.ATTEMPT if isinstance(error, UnknownOutcomeError) else Doubt.NONE
            replies, node = [error.args[0]] * len(documents), None
        for (index, document), reply in zip(pending.items(), replies, strict=True):
            retries.pop(index, None)
            if not isinstance(reply, Failure):
                results[index] = reply
                continue
            if document["op"] != "get":
                doubts[index] = reply.doubt_after(max(doubts[index], doubt))
            if doubts[index] is not Doubt.NONE:
                first_attempts.setdefault(index, sent_at)
            if doubts[index] is Doubt.ATTEMPT:
                aged.add(index)
            is_open_repeat = index in repeats and not reply.resolves_repeat(repeats[index])
            results[index] = reply.error(
                may_apply=doubts[index] is not Doubt.NONE or is_open_repeat,
                idempotency_key=document.get("idempotency_key"),
                context=document.get("context"),
                first_attempt_at=first_attempts.get(index),
            )
            if index in optional and reply.code in LACKS_REPLICAS:
                continue
            if reply.is_transient or bucket.drop_rejected_floor(document, reply.code):
                retries[index] = reply
        if node is None or not retries:
            break
        rest = {index: part[index] for index, reply in zip(pending, replies, strict=True) if _did_not_fit(reply)}
        if 0 < len(rest) < len(pending):
            # The rest is a new request, which costs no attempt and does not wait for the other retries.
            pending = rest
            deadline = time.monotonic() + timeout
            continue
        attempt += 1
        if any(failure.code is not ErrorCode.RATE_LIMITED for failure in retries.values()):
            bucket.nodes.leave(node)
        elif bucket.nodes.max_attempts > 1:
            # A rate limit costs time, but no attempt.
            attempt -= 1
            rate_limited += 1
        delay = max(failure.retry_after for failure in retries.values()) + backoff(attempt + rate_limited)
        if attempt >= bucket.nodes.max_attempts or time.monotonic() + delay >= deadline:
            break
        pending = {index: part[index] for index in retries}
        yield Sleep(delay)
    return results


def _send(
    bucket: BucketCore[T],
    documents: list[Document],
    headers: dict[str, str],
    timeout: float,
    first_attempt_at: float | None,
) -> Plan[tuple[list[_Reply[T]], Doubt, int]]:
    def decode(response: Response) -> list[_Reply[T]]:
        replies: list[_Reply[T]] = []
        for document, sent, result in zip(documents, held, response.json()["results"], strict=True):
            if not document.get("explain"):
                result.pop("explain", None)
            if result.get("floor"):
                bucket.record(document, sent, result)
            if result.get("error"):
                failure = wire.decode_problem(result["error"], explain=result.get("explain"))
                replies.append(mark_if_unproven(failure, result.get("status", 500), response))
            elif document["op"] in ("get", "patch"):
                replies.append(wire.decode_read(document["key_b64"], result, bucket.codec))
            else:
                replies.append(wire.decode_write(result))
        return replies

    held: list[list[str]] = []
    for document in documents:
        held.append((yield from bucket.session_floor(document)))
    writes = any(document["op"] != "get" for document in documents)
    # A node explains all operations of a batch or none.
    explain = any(document.get("explain") for document in documents)
    ops = [{name: value for name, value in document.items() if name != "explain"} for document in documents]
    request = wire.Request("POST", "/v1/batch", body=encode_json({"ops": ops}), writes=writes, explain=explain)
    request.headers |= headers
    request.first_attempt_at = first_attempt_at
    return (yield from bucket.nodes.call_with_doubt(request, decode, timeout))
