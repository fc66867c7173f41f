"""Conversions to and from the HTTP API.

An operation is first encoded as a `Document`, its JSON form in a batch. Other requests derive from that.
"""

import base64
import json
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, TypeVar

from ._codecs import Codec, encode_json
from ._errors import ErrorCode, ErrorReason, Failure
from ._explain import Explain, decode_explain
from ._http import Response
from ._operations import Duration, Key, Operation
from ._proxy import advice
from ._results import Entry, ReadResult, Sibling, WriteResult

T = TypeVar("T")
Document = dict[str, Any]

FIRST_ATTEMPT = {"quorate-attempt": "first"}
"""Says that the client has just made up the idempotency keys. The age of a retry overrides it."""

_MAX_KEY_BYTES = 1024
_PARAMETERS = ("key_b64", "r", "w", "sloppy", "durable", "ttl", "expires_at", "repair", "return")
# A document has one of these only if it is true, so other code can test for its name.
# A node, like many proxies, accepts fewer than 100 headers.
_MAX_META_HEADERS = 64
_FLAGS = ("keep_ttl", "touch", "one_round_trip", "overwrite")
_PATCH_PARTS = ("add", "remove", "set", "increment", "clear")
_HEADERS = {
    "context": "quorate-context",
    "floor": "quorate-floor",
    "content_type": "content-type",
    "if_none_match": "if-none-match",
    "lease": "quorate-lease",
    "role": "quorate-role",
    "inherit": "quorate-inherit",
}


@dataclass
class Request:
    """A request that can be sent more than once."""

    method: str
    path: str
    query: dict[str, Any] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | None = None
    writes: bool = False
    idempotency_key: str | None = None
    first_attempt_at: float | None = None
    """The `time.time()` at which an earlier call began, if that may have applied the write."""
    wait: float = 0
    """Seconds for which the node may hold the request, in addition to its timeout."""
    takes_timeout: bool = True
    """Whether the route has the parameter `timeout`."""
    explain: bool = False
    is_optional: bool = False
    """Whether the caller can do without this read. If replicas are missing, each node is tried only once."""


def seconds(name: str, duration: Duration | None) -> float:
    number = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(number, int | float) or not 0 < number < math.inf:
        raise ValueError(f"{name} must be a positive number of seconds or a timedelta, got {duration!r}")
    return number


def format_duration(duration: float) -> str:
    return f"{max(1, round(duration * 1000))}ms"


def parse_duration(text: str) -> float:
    units = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86400}
    return sum(float(number) * units[unit] for number, unit in re.findall(r"([\d.]+)([a-z]+)", text))


def to_base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def from_base64(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


def encode_key(key: Key, *, is_prefix: bool = False) -> str:
    if not isinstance(key, str | bytes):
        raise TypeError(f"a key must be str or bytes, got {type(key).__name__}")
    data = key.encode() if isinstance(key, str) else key
    if len(data) > _MAX_KEY_BYTES or not (data or is_prefix):
        raise ValueError(f"a key must have 1 to {_MAX_KEY_BYTES} bytes, got {len(data)}")
    return to_base64(data)


def decode_key(text: str) -> Key:
    data = from_base64(text)
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def _fits_header(value: str) -> bool:
    return value == value.strip(" ") and not re.search(r"[\x00-\x1f\x7f]", value)


def check_header(name: str, value: str) -> None:
    if not isinstance(value, str) or not _fits_header(value):
        raise ValueError(f"{name} must be a str without control characters or surrounding spaces")


def _check_increment(increment: object) -> None:
    for amount in increment.values() if isinstance(increment, Mapping) else [increment]:
        if not isinstance(amount, int) or isinstance(amount, bool):
            raise TypeError(f"an increment must be an int, got {amount!r}")


def encode_operation(operation: Operation[T], codec: Codec[T], defaults: Mapping[str, Any]) -> Document:
    """Returns the document, with the client's own options, such as `timeout` and `blind`, still in it."""
    document = {name: value for name, value in defaults.items() if name in operation.allowed.__annotations__}
    document |= {**operation.options, "op": operation.kind, "key_b64": encode_key(operation.key)}
    if operation.kind != "get":
        # It is the level of the read before the write.
        document.pop("r", None)
    if operation.kind == "put":
        document["value_b64"] = to_base64(codec.encode(operation.value))
        document.setdefault("content_type", codec.content_type)
    if document.get("ttl", "never") != "never":
        document["ttl"] = format_duration(seconds("ttl", document["ttl"]))
    for name in document.keys() & _FLAGS:
        if document.pop(name):
            document[name] = True
    if document.pop("if_absent", False):
        document["if_none_match"] = "*"
    if "increment" in document:
        _check_increment(document["increment"])
    for name in document.keys() & {"add", "remove"}:
        if isinstance(document[name], str):
            raise TypeError(f"{name} must be a collection of strings, not one string")
        document[name] = list(document[name])
    for name in document.keys() & {"meta", "set", "increment"}:
        if isinstance(document[name], Mapping):
            document[name] = dict(document[name])
    for name in document.keys() & {"context", "content_type", "if_match", "idempotency_key"}:
        check_header(name, document[name])
    if "meta" in document and not all(isinstance(text, str) for item in document["meta"].items() for text in item):
        raise TypeError("the names and values of meta must be str")
    return document


def _meta_headers(meta: Mapping[str, str]) -> dict[str, str]:
    """Gives each entry a header, unless HTTP would alter or refuse one of them."""
    if len(meta) <= _MAX_META_HEADERS and all(
        re.fullmatch(r"[a-z0-9!#$%&'*+.^_`|~-]+", name) and _fits_header(value) for name, value in meta.items()
    ):
        return {f"quorate-meta-{name}": value for name, value in meta.items()}
    return {"quorate-metadata": to_base64(json.dumps(meta, ensure_ascii=False, separators=(",", ":")).encode())}


def object_request(bucket: str, document: Document) -> Request:
    # A key in the path would be subject to URL normalisation, such as the removal of `..`.
    request = Request(document["op"].upper(), f"/v1/kv/{bucket}", writes=document["op"] != "get")
    request.idempotency_key = document.get("idempotency_key")
    request.first_attempt_at = document.get("first_attempt_at")
    request.explain = document.get("explain", False)
    request.is_optional = document.get("is_optional", False)
    request.query = {name: document[name] for name in _PARAMETERS + _FLAGS if name in document}
    request.headers = {header: document[name] for name, header in _HEADERS.items() if name in document}
    if "meta" in document:
        request.headers |= _meta_headers(document["meta"])
    if request.writes and request.idempotency_key is None:
        request.headers |= FIRST_ATTEMPT
    if etag := document.get("if_match"):
        request.headers["if-match"] = etag if etag == "*" else f'"{etag}"'
    if document["op"] == "put":
        request.body = from_base64(document["value_b64"])
    elif document["op"] == "patch":
        request.body = encode_json({name: document[name] for name in _PATCH_PARTS if name in document})
    return request


def decode_entry(
    key: Key,
    siblings: list[Document],
    etag: str | None,
    codec: Codec[T],
    context: str | None = None,
    explain: Explain | None = None,
) -> Entry[T]:
    live = [
        Sibling(
            from_base64(sibling["value_b64"]) if "value_b64" in sibling else sibling["value"].encode(),
            sibling.get("content_type"),
            sibling.get("meta", {}),
            datetime.fromisoformat(sibling["expires_at"]) if sibling.get("expires_at") else None,
            codec,
        )
        for sibling in siblings
        if not sibling.get("deleted")
    ]
    has_delete = 0 < len(live) < len(siblings)
    return Entry(key, live, etag if live else None, context, explain=explain, has_concurrent_delete=has_delete)


def decode_read(key_b64: str, body: Document, codec: Codec[T]) -> ReadResult[T]:
    entry = decode_entry(decode_key(key_b64), body["siblings"], body.get("etag"), codec)
    fields: Document = vars(entry) | {"context": body["context"], "explain": decode_explain(body.get("explain"))}
    return ReadResult(**fields)


def decode_write(body: Document) -> WriteResult:
    explain = decode_explain(body.get("explain"))
    replayed, superseded = body.get("replayed", False), body.get("superseded", False)
    return WriteResult(body.get("etag"), body.get("context"), replayed, superseded=superseded, explain=explain)


def _explain_header(response: Response) -> Any:
    """Returns the report that a node sends in a header if the body has no field for it."""
    header = response.headers.get("quorate-explain")
    try:
        return json.loads(from_base64(header)) if header else None
    except ValueError:
        return None


def result_document(response: Response) -> Document:
    """Returns the response to a single operation in the form of a result in a batch."""
    headers = response.headers
    floor, explain = headers["quorate-floor"], _explain_header(response)
    if response.content:
        cache = {"cache_status": headers.get("cache-status"), "lease": headers.get("quorate-lease")}
        return {"explain": explain, **response.json(), "floor": floor, "age": headers.get("age"), **cache}
    etag = headers.get("etag", "").strip('"') or None
    context, replayed = headers.get("quorate-context"), "quorate-replayed" in headers
    flags = {"replayed": replayed, "superseded": "quorate-superseded" in headers}
    return {"floor": floor, "etag": etag, "context": context, "explain": explain, **flags}


def decode_problem(problem: Document, retry_after: float = 0, explain: Any = None) -> Failure:
    return Failure(
        ErrorCode.__members__.get(problem["code"].upper(), ErrorCode.UNEXPECTED),
        problem["detail"],
        may_apply=problem["outcome"] != "not_applied",
        reason=ErrorReason.__members__.get(problem.get("reason", "").upper()),
        request_id=problem.get("request_id") or None,
        retry_after=(problem.get("retry_after_ms") or 0) / 1000 or retry_after,
        condition=problem.get("condition"),
        explain=decode_explain(problem.get("explain") or explain),
        is_recorded=problem.get("recorded") is True,
        etag=None if problem.get("context") == "absent" else problem.get("context"),
        current=problem.get("current"),
    )


def decode_failure(response: Response) -> Failure:
    header = response.headers.get("retry-after", "")
    retry_after = int(header) if header.isdecimal() else 0
    try:
        return decode_problem(response.json(), retry_after, _explain_header(response))
    except (ValueError, LookupError, TypeError, AttributeError):
        # A proxy may have forwarded the request before it failed.
        status = response.status
        may_apply = status >= 500 or status == 408
        code = ErrorCode.UNREACHABLE if may_apply else ErrorCode.OVERLOADED if status == 429 else ErrorCode.UNEXPECTED
        detail = f"got status {status} without a Quorate error body; {advice(status)}"
        return Failure(code, detail, may_apply, retry_after=retry_after)
