"""The state with which a client works around a failing cache."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from ._errors import ErrorCode, Failure, NotAppliedError, RequestError
from ._plan import Plan, Signal, Spawn
from ._problems import Reporter
from ._process import PerProcess
from ._shared_loads import SharedLoads

R = TypeVar("R")

# A request that fails sooner costs its caller too little to avoid it.
_SLOW_FAILURE = 0.1
# The pause after a background job, before the next may start.
_JOB_DELAY = 1


def not_a_cache_error(bucket: str) -> NotAppliedError:
    detail = f"{bucket} is not a cache: it was deleted, or the cluster lost its settings; create it again"
    return NotAppliedError(Failure(ErrorCode.PRECONDITION_FAILED, detail, may_apply=False))


class Job:
    """A background plan of which at most one runs at a time."""

    def __init__(self) -> None:
        self._is_running = threading.Lock()
        self._next_start = 0.0

    def start(self, plan: Callable[[], Plan[None]]) -> Plan[None]:
        def run() -> Plan[None]:
            # A later call tries again.
            with suppress(RequestError):
                yield from plan()

        def end() -> None:
            self._next_start = time.monotonic() + _JOB_DELAY
            self._is_running.release()

        if time.monotonic() >= self._next_start and self._is_running.acquire(blocking=False):
            yield Spawn(run(), end)


class Suspension:
    """A circuit breaker, so that `get_or_load` does not wait on every miss for a cluster that hangs."""

    def __init__(self) -> None:
        self.cause: RequestError | None = None
        """The error since which calls bypass the cache."""
        self.probe = Job()
        self._responded_at = 0.0

    def record_response(self) -> None:
        self._responded_at = time.monotonic()
        self.cause = None

    def observe(self, plan: Plan[R]) -> Plan[R]:
        """Suspends the cache if a plan fails slowly, unless a response meanwhile shows that other keys work."""
        began = time.monotonic()
        try:
            return (yield from plan)
        except RequestError as error:
            if error.is_transient and time.monotonic() - began >= _SLOW_FAILURE and self._responded_at < began:
                self.cause = error
            raise


class Activity:
    """The part of a bucket's state that a forked child does not inherit."""

    def __init__(self) -> None:
        self.loads = SharedLoads()
        self.suspension = Suspension()
        self.check = Job()
        self.restored: Signal | None = None
        """Set when the restore that is running ends."""


class CacheState:
    """The state of one bucket, shared by all handles of a client."""

    def __init__(self, reporter: Reporter) -> None:
        self.reporter = reporter
        self.ensured: dict[str, Any] = {}
        """The settings that the client has given the bucket."""
        self.restore: Callable[[], Plan[None]] | None = None
        """If those make it a cache, a plan that creates the cache again if it is gone."""
        self._activity = PerProcess(Activity)

    @property
    def activity(self) -> Activity:
        return self._activity.get()


class CacheStates:
    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter
        self._states: dict[str, CacheState] = {}

    def of(self, bucket: str) -> CacheState:
        return self._states.get(bucket) or self._states.setdefault(bucket, CacheState(self._reporter))
