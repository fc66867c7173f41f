"""Plans for locks.

A lock is a key with a TTL whose value is its holder's random ID. After a write with an unknown outcome, the ID shows
whether the lock is still the holder's. The holder trusts a write for the TTL less the clock drift, counted from before
the request was sent, so it considers the lock lost before any node considers it expired.

Only the process that acquired a lock holds it. A forked child can acquire its copy as a new holder.
"""

import math
import threading
import time
import uuid
from dataclasses import replace
from typing import Any

from . import _wire as wire
from ._bucket import BucketCore
from ._codecs import BYTES
from ._errors import (
    ConditionFailedError,
    ErrorCode,
    LockLostError,
    NotAppliedError,
    RequestError,
    UnknownOutcomeError,
)
from ._moment import Moment
from ._operations import Delete, Duration, Get, Key, Put
from ._plan import Plan, Sleep, backoff
from ._process import this_process

POLL_INTERVAL = 0.25
"""The longest sleep of a waiter or holder, in seconds. Timers stand still while the machine is suspended."""
# A delete fails if a renewal whose response was lost has applied first.
_RELEASE_ATTEMPTS = 3


class BaseLock:
    """A lock's state, apart from the thread or task that renews it."""

    def __init__(self, bucket: BucketCore[Any], key: Key, ttl: Duration) -> None:
        self._timeout = wire.seconds("timeout", bucket.defaults.get("timeout", bucket.nodes.timeout))
        self._bucket: BucketCore[bytes] = replace(bucket, codec=BYTES, defaults={"timeout": self._timeout}, floors=None)
        self._key, self._ttl = key, wire.seconds("ttl", ttl)
        self._reset()

    def _reset(self) -> None:
        """Makes this an unacquired lock of the current process."""
        self._id, self._version, self._lease = b"", "", 0.0
        self._fencing_token: str | None = None
        self._renewed_at: Moment | None = None
        self._mutex = threading.RLock()
        self._process = this_process()

    @property
    def _is_inherited(self) -> bool:
        return self._process != this_process()

    @property
    def fencing_token(self) -> str:
        """A token that sorts after those of all earlier holders. Renewals do not change it."""
        if self._fencing_token is None or self._is_inherited:
            raise RuntimeError("the lock is not acquired")
        return self._fencing_token

    @property
    def remaining(self) -> float:
        """The seconds for which the lock is held even if no renewal succeeds, or 0."""
        if self._is_inherited:
            return 0
        with self._mutex:
            if self._renewed_at:
                elapsed = self._renewed_at.elapsed()
                if elapsed < self._lease:
                    return self._lease - elapsed
            self._renewed_at = None
            return 0

    @property
    def lost(self) -> bool:
        """Whether the lock may have passed to another client. A lost lock stays lost."""
        return not self.remaining

    def _acquire(self, wait: Duration | None) -> Plan[bool]:
        if self._is_inherited:
            self._reset()
        if self._fencing_token is not None:
            raise RuntimeError("the lock is already acquired")
        deadline = time.monotonic() + (math.inf if wait is None else wire.seconds("wait", wait) if wait else 0)
        drift = (yield from self._bucket.settings(refresh=True)).max_clock_drift
        if drift is None:
            raise ValueError(f"a lock needs a bucket with mode=linearizable, and {self._bucket.name} is not one")
        if self._ttl < 2 * drift:
            raise ValueError(f"a lock's ttl must be at least {2 * drift:g} s, twice cluster.max_clock_drift")
        # The holder's clock may also run slower than those of the nodes.
        self._lease = self._ttl * 0.99 - drift
        is_acquired, attempts = (yield from self._try_acquire()), 0
        while not is_acquired and time.monotonic() < deadline:
            yield Sleep(backoff(attempts, POLL_INTERVAL))
            attempts += 1
            try:
                # Read first, because a failed condition costs a consensus round and delays the holder's renewals.
                if not (yield from self._bucket.read(Get(self._key))).exists:
                    is_acquired = yield from self._try_acquire()
            except RequestError as error:
                if not error.is_transient:
                    raise
                if error.code is ErrorCode.RATE_LIMITED:
                    yield Sleep(max(min(error.retry_after, deadline - time.monotonic()), 0))
        return is_acquired

    def _try_acquire(self) -> Plan[bool]:
        self._id, sent_at = uuid.uuid4().hex.encode(), Moment.now()
        try:
            version = (yield from self._bucket.write(Put(self._key, self._id, ttl=self._ttl, if_absent=True))).etag
        except ConditionFailedError:
            return False
        except UnknownOutcomeError as error:
            try:
                version = yield from self._own_version(self._timeout)
            except NotAppliedError:
                raise error from None
            if version is None:
                raise
        if version is None:
            return False
        self._renewed_at = sent_at
        if self.lost:
            raise LockLostError(f"taking the lock {self._key!r} took longer than its ttl allows; use a longer one")
        self._fencing_token = self._version = version
        return True

    def _own_version(self, timeout: float) -> Plan[str | None]:
        entry = yield from self._bucket.read(Get(self._key, r="quorum", timeout=timeout))
        return entry.etag if entry.value == self._id else None

    def _renew_if_due(self) -> Plan[float]:
        """Renews once a third of the lease has passed. Returns the seconds until the next call."""
        remaining = self.remaining
        if (early := remaining - self._lease * 2 / 3) > 0 or not remaining:
            return max(0, min(early, POLL_INTERVAL))
        # Leave time for further attempts if a node is frozen.
        timeout, sent_at = min(self._timeout, remaining / 3), Moment.now()
        try:
            try:
                put = Put(self._key, self._id, ttl=self._ttl, if_match=self._version, timeout=timeout)
                version = (yield from self._bucket.write(put)).etag
                with self._mutex:
                    self._renewed_at = None if self.lost else sent_at
            except ConditionFailedError:
                version = yield from self._own_version(timeout)
        except RequestError as error:
            return error.retry_after + backoff(4, POLL_INTERVAL)
        with self._mutex:
            self._version = version or self._version
            self._renewed_at = self._renewed_at if version else None
        return 0

    def _is_child_unwinding(self, error: tuple[object, ...]) -> bool:
        """Returns whether a child leaves its parent's `with` block by an exception, which a release would replace."""
        return self._is_inherited and any(part is not None for part in error)

    def _check_releasable(self) -> None:
        """Raises unless this process acquired the lock. A release calls it before it touches the renewer."""
        if self._fencing_token is None:
            raise RuntimeError("the lock is not acquired")
        if self._is_inherited:
            raise LockLostError(f"the lock {self._key!r} belongs to a parent process; acquire locks after the fork")

    def _release(self) -> Plan[None]:
        self._check_releasable()
        was_lost, self._fencing_token, self._renewed_at = self.lost, None, None
        try:
            was_lost |= not (yield from self._delete())
        except RequestError:
            if not was_lost:
                raise
        if was_lost:
            raise LockLostError(f"the lock {self._key!r} was lost before its release")

    def _delete(self) -> Plan[bool]:
        """Returns `False` if the key no longer has this holder's ID."""
        for _ in range(_RELEASE_ATTEMPTS - 1):
            try:
                yield from self._bucket.write(Delete(self._key, if_match=self._version))
                return True
            except ConditionFailedError:
                if (version := (yield from self._own_version(self._timeout))) is None:
                    return False
                self._version = version
        yield from self._bucket.write(Delete(self._key, if_match=self._version))
        return True
