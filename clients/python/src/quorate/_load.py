"""The plan of `get_or_load`."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Generic, Literal, TypeVar

from . import _wire as wire
from ._bucket import BucketCore, LoadCallers
from ._errors import ConditionFailedError, ErrorCode, Failure, NotAppliedError, RequestError
from ._near_read import near_read
from ._operations import BucketOptions, Duration, Get, Key, Put, checked
from ._plan import Call, Plan, Signal, Sleep, Spawn, backoff
from ._results import ReadResult
from ._wire import Document

T = TypeVar("T")

# A lease lapses after three seconds. That leaves time for a second node if the first is frozen.
_RENEW_INTERVAL = 1
_RENEW_TIMEOUT = 2
# The default limit on the wait for other callers' loaders. It outlasts one that hangs, whose lease ends after 30 s.
_MAX_WAIT = 60


class LoadOptions(BucketOptions, total=False):
    max_wait: Duration


@dataclass(frozen=True)
class _Found(Generic[T]):
    result: ReadResult[T]
    """Together with a lease, a stale value to use only if the load fails."""
    cache_status: str | None
    """`None` in a store bucket."""
    lease: str | None

    @property
    def is_pending(self) -> bool:
        return self.cache_status is not None and "detail=pending" in self.cache_status


def _latest(result: ReadResult[T]) -> T | None:
    return result.siblings[0].value if result.siblings else None


def _only(names: type, options: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name in names.__annotations__}


class Load(Generic[T]):
    """One call of `get_or_load`."""

    def __init__(self, bucket: BucketCore[T], key: Key, loader: Callable[[], Any], options: LoadOptions) -> None:
        if not callable(loader):
            raise TypeError(f"the loader must be a function without arguments, got {type(loader).__name__}")
        given = checked(options, LoadOptions)
        if given.get("ttl", "never") != "never":
            wire.seconds("ttl", given["ttl"])
        self._bucket = bucket
        self._key = key
        self._loader = loader
        self._max_wait = wire.seconds("max_wait", given.get("max_wait", _MAX_WAIT))
        self._get = Get(key, **_only(Get.allowed, given))
        self._put_options = _only(Put.allowed, given)
        self._key_b64 = wire.encode_key(key)

    def run(self) -> Plan[T | None]:
        callers = self._bucket.load_callers.setdefault(self._key_b64, LoadCallers())
        try:
            near = yield from near_read(self._bucket, self._get)
        except RequestError as error:
            return (yield from self._load_in_outage(error, callers))
        if near and len(near.siblings) == 1:
            expiry = near.siblings[0].expires_at
            if expiry is None or datetime.now(UTC) < expiry:
                return near.value
        with self._bucket.invalidating([self._key_b64]):
            return (yield from self._read_or_load(callers))

    def _read_or_load(self, callers: LoadCallers) -> Plan[T | None]:
        deadline = time.monotonic() + self._max_wait
        while True:
            try:
                found = yield from self._read()
            except RequestError as error:
                return (yield from self._load_in_outage(error, callers))
            if found.lease:
                return (yield from self._load_with_lease(found.lease, found.result, callers))
            if not found.is_pending:
                break
            if callers.error:
                raise callers.error
            if time.monotonic() >= deadline:
                detail = f"other callers are still loading {self._key!r} after {self._max_wait:g} s; check their source"
                raise NotAppliedError(Failure(ErrorCode.READ_TIMEOUT, detail, may_apply=False))
            yield Sleep(backoff(0))
        if found.result.exists or found.cache_status:
            return _latest(found.result)
        return (yield from self._load_without_lease(callers))

    def _read(self) -> Plan[_Found[T]]:
        def decode(body: Document) -> _Found[T]:
            result = wire.decode_read(self._key_b64, body, self._bucket.codec)
            return _Found(result, body["cache_status"], body["lease"])

        return self._bucket.send({**self._bucket.encode(self._get), "lease": "acquire"}, decode)

    def _load(self, callers: LoadCallers) -> Plan[T | None]:
        """Runs the loader, unless another has failed since this call began. Otherwise each would fail in turn."""
        if callers.error:
            raise callers.error
        call = Call(self._loader)
        yield call
        if isinstance(call.error, Exception):
            callers.error = call.error
            self._bucket.load_callers.pop(self._key_b64, None)
        if call.error:
            raise call.error
        result: T | None = call.result
        return result

    def _as_stored(self, value: T | None) -> T | None:
        """Returns a loaded value as other callers will get it."""
        return None if value is None else self._bucket.codec.decode(self._bucket.codec.encode(value))

    def _load_in_outage(self, error: RequestError, callers: LoadCallers) -> Plan[T | None]:
        if not error.is_transient:
            raise error
        return self._as_stored((yield from self._load(callers)))

    def _load_with_lease(self, lease: str, stale: ReadResult[T], callers: LoadCallers) -> Plan[T | None]:
        done = Signal()
        try:
            yield Spawn(self._keep_renewing(lease, done))
            value = yield from self._load(callers)
            yield from self._fill(lease, value)
        except Exception as error:
            is_from_loader = error is callers.error
            yield from self._report("release", lease)
            if is_from_loader and stale.exists:
                return _latest(stale)
            raise
        except GeneratorExit:
            # A closed plan can take no further step, so the lease lapses.
            raise
        except BaseException:
            # A cancellation or an interrupt does not wait for the release.
            yield Spawn(self._report("release", lease))
            raise
        finally:
            done.set()
        return self._as_stored(value)

    def _fill(self, lease: str, value: T | None) -> Plan[None]:
        options = self._bucket.defaults | self._put_options
        document: Document = {"op": "delete", "key_b64": self._key_b64}
        if value is not None:
            document = self._bucket.encode(Put(self._key, value, **self._put_options))
        try:
            yield from self._send_lease(f"fill {lease}", document, options.get("timeout"))
        except RequestError as error:
            # Any other error would recur on every call, so the caller must learn that nothing is being cached.
            if not error.is_transient:
                raise
            yield Spawn(self._report("release", lease))

    def _keep_renewing(self, lease: str, done: Signal) -> Plan[None]:
        while True:
            yield Sleep(_RENEW_INTERVAL, until=done)
            if done.is_set:
                return
            yield from self._report("renew", lease)

    def _report(self, action: Literal["renew", "release"], lease: str) -> Plan[None]:
        with suppress(RequestError):
            yield from self._send_lease(f"{action} {lease}", {"op": "delete", "key_b64": self._key_b64}, _RENEW_TIMEOUT)

    def _send_lease(self, report: str, document: Document, timeout: Duration | None) -> Plan[None]:
        request = wire.object_request(self._bucket.name, {**document, "lease": report})
        return self._bucket.nodes.call(request, lambda _: None, timeout)

    def _load_without_lease(self, callers: LoadCallers) -> Plan[T | None]:
        """Loads a value into a store bucket. It would hide a write or delete made during the load, so that one wins."""
        try:
            before = yield from self._read_version()
        except RequestError as error:
            return (yield from self._load_in_outage(error, callers))
        if before.exists:
            return _latest(before)
        value = yield from self._load(callers)
        if value is None:
            return None
        try:
            current = yield from self._read_version()
            if current.exists:
                return _latest(current)
            if current.context == before.context:
                yield from self._bucket.write(Put(self._key, value, context=before.context, **self._put_options))
        except RequestError as error:
            if not (error.is_transient or isinstance(error, ConditionFailedError)):
                raise
        return self._as_stored(value)

    def _read_version(self) -> Plan[ReadResult[T]]:
        return (yield from self._bucket.read((yield from self._bucket.versioned_get(self._key, self._get.options))))
