"""The plan of `get_or_load`. It fails only if a loader does, and reports every other failure."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Generic, Literal, TypeVar

from . import _wire as wire
from ._bucket import BucketCore
from ._cache_state import not_a_cache_error
from ._codecs import BYTES
from ._errors import ConditionFailedError, ErrorCode, Failure, NotAppliedError, RequestError
from ._near_read import near_read
from ._near_table import Cached
from ._operations import BucketOptions, Delete, Duration, Get, Key, Put, checked
from ._plan import Call, Plan, Signal, Sleep, Spawn, backoff
from ._problems import CacheProblemKind
from ._results import ReadResult
from ._shared_loads import Caller, Finished
from ._wire import Document

T = TypeVar("T")

# A lease lapses after three seconds. That leaves time for a second node if the first is frozen.
_RENEW_INTERVAL = 1
_RENEW_TIMEOUT = 2
# The limit on the wait for another caller's load, and the default for a lease. It outlasts a lease whose loader hangs.
_MAX_WAIT = 60


class LoadOptions(BucketOptions, total=False):
    max_wait: Duration


@dataclass(frozen=True)
class _Found(Generic[T]):
    result: ReadResult[T]
    """Together with a lease, a stale value to use only if the load fails."""
    cache_status: str | None = None
    """`None` in a store bucket."""
    lease: str | None = None
    age: float = 0

    @property
    def is_pending(self) -> bool:
        return self.cache_status is not None and "detail=pending" in self.cache_status

    @property
    def is_hit(self) -> bool:
        return self.cache_status is not None and self.cache_status.split(",")[0].strip() == "quorate; hit"

    @property
    def is_miss(self) -> bool:
        """Returns whether the caller must load the key."""
        return bool(self.lease) if self.cache_status else not self.result.exists


@dataclass(frozen=True)
class _Answer(Generic[T]):
    value: T | None


@dataclass(frozen=True)
class _Bypass:
    """The decision to load the key without the cache."""

    is_outage: bool = False


@dataclass(frozen=True)
class _Loaded(Generic[T]):
    value: T | None
    """The value as other callers will get it, or as the loader returned it if the codec fails."""
    data: bytes | None
    codec_error: Exception | None = None


def _only(names: type, options: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name in names.__annotations__}


def _slow_load_error(detail: str) -> NotAppliedError:
    return NotAppliedError(Failure(ErrorCode.READ_TIMEOUT, detail, may_apply=False))


class Load(Generic[T]):
    """One call of `get_or_load`."""

    def __init__(self, bucket: BucketCore[T], key: Key, loader: Callable[[], Any], options: LoadOptions) -> None:
        if not callable(loader):
            raise TypeError(f"the loader must be a function without arguments, got {type(loader).__name__}")
        if not isinstance(key, str | bytes):
            raise TypeError(f"a key must be str or bytes, got {type(key).__name__}")
        given = checked(options, LoadOptions)
        if given.get("ttl", "never") != "never":
            wire.seconds("ttl", given["ttl"])
        self._bucket = bucket
        self._key = key
        self._loader = loader
        self._max_wait = wire.seconds("max_wait", given.get("max_wait", _MAX_WAIT))
        self._get = Get(key, **_only(Get.allowed, given))
        self._put_options = _only(Put.allowed, given)
        self._delete_options = _only(Delete.allowed, given)
        self._activity = bucket.cache.activity
        self._observe = self._activity.suspension.observe
        self._caller = Caller(self._activity.loads, key)
        self._key_b64 = ""

    def run(self) -> Plan[T | None]:
        try:
            step = yield from self._look_up()
            if isinstance(step, _Answer):
                return step.value
            if isinstance(step, _Bypass):
                return (yield from self._load_without_cache(step))
            if step.lease:
                return (yield from self._load_with_lease(step.lease, step.result))
            return (yield from self._load_into_store(step.result))
        finally:
            self._caller.end_load()

    def _report(self, kind: CacheProblemKind, cause: Exception) -> None:
        self._bucket.report(kind, self._key, cause)

    def _look_up(self) -> Plan[_Answer[T] | _Found[T] | _Bypass]:
        """Returns the value, a miss that this caller must fill, or the decision to do without the cache."""
        try:
            self._key_b64 = wire.encode_key(self._key)
        except ValueError as error:
            self._report("read_failed", error)
            return _Bypass()
        cause = self._activity.suspension.cause
        if cause:
            yield from self._activity.suspension.probe.start(self._probe)
            if answer := self._near_value_in_outage():
                return answer
        else:
            try:
                return (yield from self._read_near()) or (yield from self._read_or_lease())
            except RequestError as error:
                cause = error
        # The store bucket that has replaced a lost cache may refuse reads.
        yield from self._start_restore()
        self._report("read_failed", cause)
        return _Bypass(is_outage=cause.is_transient)

    def _probe(self) -> Plan[None]:
        try:
            yield from self._bucket.read(self._get)
        except RequestError as error:
            if error.is_transient:
                raise
        self._activity.suspension.record_response()

    def _start_restore(self) -> Plan[None]:
        if restore := self._bucket.cache.restore:
            yield from self._activity.check.start(restore)

    def _decode(self, data: bytes | None) -> _Answer[T] | None:
        """Returns `None` if the codec fails."""
        with suppress(Exception):
            return _Answer(None if data is None else self._bucket.codec.decode(data))
        return None

    def _near_entry(self) -> Cached | None:
        """Returns the near cache's entry, if this call may read it. A reset may have ended its epoch."""
        near, floors = self._bucket.near, self._bucket.floors
        if near is None or near.is_closed or not self._bucket.reads_near(self._bucket.encode(self._get)):
            return None
        entry = near.table.peek(self._bucket.object_name(self._key_b64))
        if entry is None or entry.is_expired():
            return None
        return entry if entry.meets(floors.get(self._key_b64) if floors else []) else None

    def _near_value_in_outage(self) -> _Answer[T] | None:
        entry = self._near_entry()
        return self._decode(entry.result.siblings[0].data) if entry and len(entry.result.siblings) == 1 else None

    def _read_near(self) -> Plan[_Answer[T] | None]:
        near = yield from self._observe(near_read(self._bucket, self._get))
        if near is None or len(near.siblings) > 1:
            return None
        if not near.siblings:
            entry = self._near_entry()
            return _Answer(None) if entry and entry.began.elapsed() < entry.absent_until else None
        expiry = near.siblings[0].expires_at
        return self._decode(near.siblings[0].data) if expiry is None or datetime.now(UTC) < expiry else None

    def _read_or_lease(self) -> Plan[_Answer[T] | _Found[T] | _Bypass]:
        """Repeats the read while others are loading, and once after it has evicted a value that does not decode."""
        deadline = time.monotonic() + self._max_wait
        # Taken before the read, so that an invalidation from now on removes what the read confirms.
        near_entry = self._near_entry()
        has_evicted = False
        while True:
            found = yield from self._observe(self._read(self._get))
            self._activity.suspension.record_response()
            if found.cache_status is None and self._bucket.cache.restore:
                yield from self._start_restore()
                self._report("settings_lost", not_a_cache_error(self._bucket.name))
                return _Bypass()
            if found.is_pending:
                if self._caller.finished():
                    return _Bypass()
                if time.monotonic() >= deadline:
                    detail = f"other callers are still loading the key after {self._max_wait:g} s; check their source"
                    self._report("slow_load", _slow_load_error(detail))
                    return _Bypass()
                yield Sleep(backoff(0))
                continue
            if found.is_miss and found.cache_status is None:
                found = _Found((yield from self._observe(self._read_version())))
            if found.is_miss:
                return found
            if not found.result.exists:
                if near_entry and found.is_hit:
                    yield from self._confirm_absence(near_entry, near_entry.began.elapsed() - found.age)
                return _Answer(None)
            self._bucket.forget([self._key_b64])
            try:
                return _Answer(found.result.siblings[0].value)
            except Exception as error:
                self._report("undecodable", error)
            if has_evicted or not (yield from self._evict(found)):
                return _Bypass()
            has_evicted = True

    def _read(self, get: Get) -> Plan[_Found[T]]:
        def decode(body: Document) -> _Found[T]:
            result = wire.decode_read(self._key_b64, body, self._bucket.codec)
            return _Found(result, body["cache_status"], body["lease"], int(body["age"] or 0))

        return self._bucket.send({**self._bucket.encode(get), "lease": "acquire"}, decode)

    def _read_version(self) -> Plan[ReadResult[T]]:
        """Reads a store. As the read of a load, it gets a context that a put and a delete make outdated."""
        get = yield from self._bucket.versioned_get(self._key, self._get.options)
        return (yield from self._read(get)).result

    def _confirm_absence(self, entry: Cached, cached_at: float) -> Plan[None]:
        with suppress(RequestError):
            settings = yield from self._bucket.settings(self._get.options.get("timeout"))
            entry.absent_until = cached_at + settings.negative_ttl

    def _evict(self, found: _Found[T]) -> Plan[bool]:
        """Deletes a cached value, and returns whether it is gone.

        The condition spares a newer value, and a cache with a backing bucket refuses it, so no stored data is deleted.
        """
        if found.cache_status is None or found.result.etag is None:
            return False
        delete = self._bucket.encode(Delete(self._key, if_match=found.result.etag, **self._delete_options))
        try:
            yield from self._observe(self._bucket.send(delete, wire.decode_write))
        except RequestError as error:
            return isinstance(error, ConditionFailedError)
        return True

    def _load(self) -> Plan[_Loaded[T]]:
        """Runs the loader and shares its result."""
        self._caller.begin_load()
        call = Call(self._loader)
        yield call
        if isinstance(call.error, Exception):
            self._caller.share(error=call.error)
        if call.error:
            raise call.error
        codec = self._bucket.codec
        try:
            data = None if call.result is None else codec.encode(call.result)
            value = None if data is None else codec.decode(data)
        except Exception as error:
            self._caller.share(is_encodable=False)
            return _Loaded(call.result, None, error)
        self._caller.share(data)
        return _Loaded(value, data)

    def _adopt(self, finished: Finished | None) -> _Answer[T] | None:
        """Returns another caller's value or raises its error. Returns `None` if this caller needs its own load."""
        if finished and finished.error:
            raise finished.error
        return self._decode(finished.data) if finished and finished.is_encodable else None

    def _load_without_cache(self, bypass: _Bypass) -> Plan[T | None]:
        shared = self._adopt((yield from self._caller.join(_MAX_WAIT, is_outage=bypass.is_outage)))
        return shared.value if shared else (yield from self._load()).value

    def _load_with_lease(self, lease: str, stale: ReadResult[T]) -> Plan[T | None]:
        done = Signal()
        try:
            # That load began before this lease, so its value must not fill the cache.
            if shared := self._adopt(self._caller.finished()):
                yield Spawn(self._update_lease("release", lease))
                return shared.value
            yield Spawn(self._keep_renewing(lease, done))
            loaded = yield from self._load()
        except Exception:
            yield from self._update_lease("release", lease)
            if stale.exists and (answer := self._decode(stale.siblings[0].data)):
                return answer.value
            raise
        except GeneratorExit:
            # A closed plan can take no further step, so the lease lapses.
            raise
        except BaseException:
            # A cancellation or an interrupt does not wait for the release.
            yield Spawn(self._update_lease("release", lease))
            raise
        else:
            if error := loaded.codec_error or (yield from self._fill(lease, loaded.data)):
                self._report("not_stored", error)
                yield Spawn(self._update_lease("release", lease))
            return loaded.value
        finally:
            done.set()

    def _put_document(self, data: bytes) -> Document:
        put = Put(self._key, data, content_type=self._bucket.codec.content_type, **self._put_options)
        return wire.encode_operation(put, BYTES, self._bucket.defaults)

    def _fill(self, lease: str, data: bytes | None) -> Plan[RequestError | None]:
        timeout = (self._bucket.defaults | self._put_options).get("timeout")
        document = {"op": "delete", "key_b64": self._key_b64} if data is None else self._put_document(data)
        try:
            yield from self._observe(self._send_lease(f"fill {lease}", document, timeout))
        except RequestError as error:
            return error
        finally:
            if data is not None:
                self._bucket.forget([self._key_b64])
        return None

    def _keep_renewing(self, lease: str, done: Signal) -> Plan[None]:
        while True:
            yield Sleep(_RENEW_INTERVAL, until=done)
            if done.is_set:
                return
            yield from self._update_lease("renew", lease)

    def _update_lease(self, action: Literal["renew", "release"], lease: str) -> Plan[None]:
        with suppress(RequestError):
            yield from self._send_lease(f"{action} {lease}", {"op": "delete", "key_b64": self._key_b64}, _RENEW_TIMEOUT)

    def _send_lease(self, report: str, document: Document, timeout: Duration | None) -> Plan[None]:
        request = wire.object_request(self._bucket.name, {**document, "lease": report})
        return self._bucket.nodes.call(request, lambda _: None, timeout)

    def _load_into_store(self, before: ReadResult[T]) -> Plan[T | None]:
        if shared := self._adopt(self._caller.finished()):
            return shared.value
        loaded = yield from self._load()
        if loaded.codec_error:
            self._report("not_stored", loaded.codec_error)
        if loaded.data is None:
            return loaded.value
        try:
            newer = yield from self._observe(self._store_unless_changed(before, loaded.data))
        except RequestError as error:
            if not isinstance(error, ConditionFailedError):
                self._report("not_stored", error)
            return loaded.value
        return newer.value if newer else loaded.value

    def _store_unless_changed(self, before: ReadResult[T], data: bytes) -> Plan[_Answer[T] | None]:
        """Stores a loaded value. It would hide a write or delete made during the load, so that one wins."""
        current = yield from self._read_version()
        if current.exists:
            return self._decode(current.siblings[0].data)
        if current.context == before.context:
            yield from self._bucket.send({**self._put_document(data), "context": before.context}, wire.decode_write)
        return None
