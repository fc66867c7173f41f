"""Plans for the operations on single keys."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any, Generic, Self, TypeVar

from . import _wire as wire
from ._cache_state import CacheState
from ._codecs import TEXT, Codec
from ._context_read import ContextRead, implies, overlaps_itself, uses_expiry
from ._errors import ConditionFailedError, ErrorCode, ErrorReason, NotAppliedError, unknown_if_repeat
from ._failover import Nodes
from ._http import Response
from ._moment import Moment
from ._near_cache import SINGLE_REPLICA, NearCache
from ._operations import Duration, Get, Increment, Key, Operation, Touch
from ._plan import Plan
from ._problems import CacheProblem, CacheProblemKind
from ._results import Entry, ReadResult, Sum, WriteResult
from ._session import Floors
from ._wire import Document

T = TypeVar("T")
R = TypeVar("R")

_SETTINGS_LIFETIME = 10
# The most floor tokens that a node accepts in one request.
_MAX_FLOORS = 8


@dataclass(frozen=True)
class Settings:
    """The settings of a bucket that change what the client sends."""

    r: str
    """The default level of reads."""
    w: str
    sloppy: bool
    needs_context: bool
    """Whether a write without a context would become a sibling or be rejected."""
    can_overwrite: bool
    """Whether a put needs `overwrite` to replace values without a context, and may have it."""
    replaces_only_seen: bool
    """Whether a write without a context replaces only the versions that its replicas have."""
    max_clock_drift: float | None
    """Set only in a linearizable bucket."""
    is_cache: bool
    negative_ttl: float
    """The longest time for which a cache records the absence of a key."""
    fetched_at: Moment

    @classmethod
    def decode(cls, response: Response) -> Self:
        body = response.json()
        policy, drift = body["blind_writes"], body.get("max_clock_drift")
        adds_sibling = policy == "sibling" and body["mode"] == "siblings"
        drift = wire.parse_duration(drift) if body["mode"] == "linearizable" else None
        is_cache = body["role"] == "cache"
        negative_ttl = min(wire.parse_duration(body.get(name) or "") for name in ("negative_ttl", "ttl"))
        # In a cache with a source, `r` is the level of a load.
        r = "one" if body.get("backing") or body.get("origin") else body["r"]
        return cls(
            r=r,
            w=body["w"],
            sloppy=bool(body.get("sloppy")),
            needs_context=(adds_sibling or policy == "reject") and not is_cache,
            can_overwrite=adds_sibling and not is_cache,
            replaces_only_seen=not is_cache and body["mode"] not in ("lww", "linearizable"),
            max_clock_drift=drift,
            is_cache=is_cache,
            negative_ttl=negative_ttl,
            fetched_at=Moment.now(),
        )


@dataclass(frozen=True)
class BucketCore(Generic[T]):
    """The state behind a bucket handle."""

    nodes: Nodes
    settings_by_bucket: dict[str, Settings]
    name: str
    codec: Codec[T]
    defaults: dict[str, Any]
    near: NearCache | None
    cache: CacheState
    floors: Floors | None = None

    def __post_init__(self) -> None:
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,128}", self.name) or self.name in (".", ".."):
            raise ValueError(f"invalid bucket name {self.name!r}; use 1 to 128 characters of A-Z a-z 0-9 . _ -")
        if not isinstance(self.codec, Codec):
            raise TypeError(f"expected a codec such as quorate.JSON, got {self.codec!r}")

    def session(self) -> Self:
        return replace(self, floors=Floors())

    def encode(self, operation: Operation[T]) -> Document:
        return wire.encode_operation(operation, self.codec, self.defaults)

    def settings(self, timeout: Duration | None = None, *, refresh: bool = False) -> Plan[Settings]:
        settings = self.settings_by_bucket.get(self.name)
        if refresh or settings is None or settings.fetched_at.elapsed() > _SETTINGS_LIFETIME:
            request = wire.Request("GET", f"/v1/buckets/{self.name}")
            settings = yield from self.nodes.call(request, Settings.decode, timeout or self.defaults.get("timeout"))
            self.settings_by_bucket[self.name] = settings
        return settings

    def object_name(self, key_b64: str) -> str:
        """Returns the name of a key in the near cache."""
        return f"{self.name}/{key_b64}"

    def report(self, kind: CacheProblemKind, key: Key | None, cause: Exception) -> None:
        self.cache.reporter.report(CacheProblem(kind, self.name, key, cause))

    def forget(self, keys_b64: list[str]) -> None:
        """Removes keys from the near cache."""
        if self.near:
            for key_b64 in keys_b64:
                self.near.table.remove(self.object_name(key_b64))

    @contextmanager
    def invalidating(self, keys_b64: list[str]) -> Iterator[None]:
        """Removes keys from the near cache after a write, which may take effect even if it fails or is cancelled."""
        if keys_b64:
            self.cache.activity.loads.record_write()
        try:
            yield
        finally:
            self.forget(keys_b64)

    def reads_near(self, read: Document) -> bool:
        """Returns whether a near cache may answer a read, as far as the bucket's settings are known."""
        settings = self.settings_by_bucket.get(self.name)
        return not read.get("explain") and read.get("r", settings and settings.r) in SINGLE_REPLICA

    def _near_floors(self, document: Document) -> Floors | None:
        """Returns the near cache's tokens if a request uses them, as writes and reads of one replica do."""
        if self.near is None:
            return None
        settings = self.settings_by_bucket.get(self.name)
        level = document.get("r", settings and settings.r)
        return self.near.floors if document["op"] != "get" or level in SINGLE_REPLICA else None

    def drop_rejected_floor(self, document: Document, code: ErrorCode) -> bool:
        """Returns whether to repeat a request. Tokens become invalid if a bucket is recreated with another role."""
        floors = self._near_floors(document)
        if floors is None or code is not ErrorCode.BAD_FLOOR:
            return False
        floors.forget(self.object_name(document["key_b64"]))
        document.pop("floor", None)
        return True

    def record(self, document: Document, sent: list[str], result: Document) -> None:
        """Applies a response to the session and the near cache."""
        name = self.object_name(document["key_b64"])
        if self.floors:
            self.floors.record(document["key_b64"], sent, result["floor"])
        if floors := self._near_floors(document):
            floors.record(name, sent, result["floor"])
        if self.near and document["op"] == "get":
            self.near.table.remove_if_different(name, result.get("etag"))

    def session_floor(self, document: Document) -> Plan[list[str]]:
        """Adds the floors of the session and near cache, and returns the tokens that the response will supersede."""
        held = self.floors.get(document["key_b64"]) if self.floors else []
        if floors := self._near_floors(document):
            held = list(dict.fromkeys(held + floors.get(self.object_name(document["key_b64"]))))
        tokens = held
        while len(tokens) > _MAX_FLOORS:
            # The floor of a read stands for all the tokens that it sent.
            read = {"op": "get", "key_b64": document["key_b64"], "r": "one", "floor": ",".join(tokens[:_MAX_FLOORS])}
            request = wire.object_request(self.name, read)
            result = yield from self.nodes.call(request, wire.result_document, document.get("timeout"))
            if self.floors:
                # The other operations of a batch on this key then need no such read.
                self.floors.record(document["key_b64"], tokens[:_MAX_FLOORS], result["floor"])
                held = [*held, result["floor"]]
            tokens = [result["floor"], *tokens[_MAX_FLOORS:]]
        if tokens:
            document["floor"] = ",".join(tokens)
        return held

    def send(self, document: Document, decode: Callable[[Document], R], wait: float = 0) -> Plan[R]:
        with self.invalidating([] if document["op"] == "get" else [document["key_b64"]]):
            try:
                return (yield from self._send(document, decode, wait))
            except NotAppliedError as error:
                if not self.drop_rejected_floor(document, error.code):
                    raise
            return (yield from self._send(document, decode, wait))

    def _send(self, document: Document, decode: Callable[[Document], R], wait: float) -> Plan[R]:
        held = yield from self.session_floor(document)

        def decode_response(response: Response) -> R:
            result = wire.result_document(response)
            self.record(document, held, result)
            return decode(result)

        request = wire.object_request(self.name, document)
        request.wait = wait
        try:
            return (yield from self.nodes.call(request, decode_response, document.get("timeout")))
        except ConditionFailedError as error:
            if current := error.args[0].current:
                [error.current] = wire.decode_entry("", [current], error.etag, self.codec).siblings
            raise

    def context_read(self, operation: Operation[T], write: Document) -> Plan[ContextRead | None]:
        """Returns the reads that a write needs in order to replace the current values, or makes it an overwrite."""
        removes = write["op"] == "delete" or bool(write.keys() & {"remove", "clear"})
        replaces = removes or write["op"] == "put" or "set" in write
        replaces = replaces and not write.keys() & {"context", "if_match", "if_none_match"}
        if write.pop("blind", False) or not (replaces or uses_expiry(write)):
            return None
        if write.get("repeat"):
            # The first call had no context either. So it was an overwrite, unless it could not read at `any`.
            known = self.settings_by_bucket.get(self.name)
            if replaces and write["op"] == "put" and write.get("w", known and known.w) != "any":
                write["overwrite"] = True
            return None
        settings = yield from self.settings(write.get("timeout"))
        w = write.get("w", settings.w)
        r = operation.options.get("r", self.defaults.get("r", settings.r))
        if implies(w, r):
            r = None
        # A removal or an expiry that misses a version is wrong, so only the call itself can accept that.
        may_miss = not (removes or uses_expiry(write)) or ("w" in operation.options and "r" not in operation.options)
        # The fallbacks of a sloppy quorum may have none of the values.
        has_overlap = overlaps_itself(w) and not write.get("sloppy", settings.sloppy)
        overwrites = replaces and write["op"] != "patch" and settings.can_overwrite and has_overlap
        if overwrites and write["op"] == "put":
            write["overwrite"] = True
        if overwrites or not (replaces and settings.needs_context):
            needs_floor = uses_expiry(write) or ((removes or write["op"] == "put") and settings.replaces_only_seen)
            return ContextRead(write, r, None, may_miss) if needs_floor and r is not None else None
        if "idempotency_key" in write:
            # A repeat would read another context, and the node would take it for a different request.
            raise ValueError(f"in bucket {self.name}, a write with an idempotency_key needs a context or blind=True")
        return ContextRead(write, r, w, may_miss)

    def _run(self, operation: Operation[T], decode: Callable[[Document], R]) -> Plan[R]:
        document = self.encode(operation)
        if document["op"] not in ("put", "delete") or document.keys() & {"if_match", "if_none_match"}:
            return (yield from self._send_with_context(operation, document, decode))
        # In an outage, the write may fail before it is sent.
        self.cache.activity.loads.record_write()
        restore = self.cache.restore
        if restore is None:
            return (yield from self._send_with_context(operation, document, decode))
        # A store bucket would keep the value permanently.
        document["role"] = "cache"
        # If the settings show a store, restore first. Its rules could fail the write before a node sees the role.
        if (yield from self.settings(document.get("timeout"))).is_cache:
            with suppress(ConditionFailedError):
                return (yield from self._send_with_context(operation, dict(document), decode))
        yield from restore()
        return (yield from self._send_with_context(operation, document, decode))

    def drop_outdated_settings(self, operation: Operation[T], result: object) -> bool:
        """Returns whether a write has failed because the bucket has begun to reject writes without a context."""
        is_rejected = isinstance(result, NotAppliedError) and result.code is ErrorCode.CONTEXT_REQUIRED
        if not is_rejected or operation.options.get("blind"):
            return False
        self.settings_by_bucket.pop(self.name, None)
        return True

    def _send_with_context(
        self, operation: Operation[T], document: Document, decode: Callable[[Document], R]
    ) -> Plan[R]:
        try:
            return (yield from self._read_and_send(operation, dict(document), decode))
        except NotAppliedError as error:
            if not self.drop_outdated_settings(operation, error):
                raise
        return (yield from self._read_and_send(operation, document, decode))

    def _read_and_send(self, operation: Operation[T], document: Document, decode: Callable[[Document], R]) -> Plan[R]:
        reads = yield from self.context_read(operation, document)
        core = self.session() if reads and reads.needs_session() and not self.floors else self
        while reads and (read := reads.next_read()):
            try:
                reads.succeed((yield from core.send(read, lambda result: result["context"])))
            except NotAppliedError as error:
                if refusal := reads.fail(error):
                    raise refusal from None

        with unknown_if_repeat(document):
            return (yield from core.send(document, decode))

    def read(self, operation: Operation[T]) -> Plan[ReadResult[T]]:
        """Runs a get or a patch."""
        return self._run(operation, lambda result: wire.decode_read(result["key_b64"], result, self.codec))

    def write(self, operation: Operation[T]) -> Plan[WriteResult]:
        """Runs a put or a delete."""
        return self._run(operation, wire.decode_write)

    def increment(self, operation: Increment) -> Plan[Sum]:
        def decode(result: Document) -> Sum:
            [total] = wire.decode_entry(operation.key, result["siblings"], None, TEXT).siblings
            return Sum(int(total.value), total.expires_at)

        return self._run(operation, decode)

    def touch(self, operation: Touch) -> Plan[bool]:
        return _or_if_no_value(self._run(operation, lambda _: True), False)

    def get_and_touch(self, operation: Touch) -> Plan[Entry[T]]:
        operation.options["return"] = "body"
        absent = wire.decode_entry(wire.decode_key(wire.encode_key(operation.key)), [], None, self.codec)
        return _or_if_no_value(self.read(operation), absent)

    def versioned_get(self, key: Key, options: dict[str, Any]) -> Plan[Get]:
        """Returns a get whose result has an ETag and a usable context. In a linearizable bucket that takes a quorum."""
        operation = Get(key, **options)
        if (yield from self.settings(options.get("timeout"))).max_clock_drift is not None:
            operation.options["r"] = "quorum"
        return operation


def _or_if_no_value(touch: Plan[R], default: R) -> Plan[R]:
    try:
        return (yield from touch)
    except NotAppliedError as error:
        if error.code is not ErrorCode.NOT_KNOWN or error.reason is ErrorReason.NO_SUCH_BUCKET:
            raise
        return default
