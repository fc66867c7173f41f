"""Lets the concurrent calls of `get_or_load` for one key use each other's loads.

Otherwise each would load while the cache is unavailable. If a load fails or cannot be cached, each would also take over
the lease in turn, and the last would wait for all the others.

No invalidation revokes these loads. A call therefore uses a value only if its load began after the call did, and so
reflects every earlier change of the source. In an outage the client learns of no changes but its own writes, so a load
that began after the latest of those is enough.
"""

import itertools
import threading
import time
from dataclasses import dataclass
from weakref import WeakValueDictionary

from ._operations import Key
from ._plan import Plan, Signal, Sleep


@dataclass(frozen=True)
class Finished:
    """The result of a load, for other callers. Its times are ticks."""

    began: int
    ended: int
    data: bytes | None
    """The encoded value, or `None` if there is none."""
    error: Exception | None
    is_encodable: bool


class _KeyLoads:
    def __init__(self) -> None:
        self.running = 0
        """The tick at which the latest load began, or 0 if it has ended."""
        self.finished: Finished | None = None
        self.changed = Signal()


class SharedLoads:
    """The keys of a bucket for which calls are in progress. Events are ordered by ticks, which start at 1."""

    def __init__(self) -> None:
        self.mutex = threading.RLock()
        self.ticks = itertools.count(1)
        self.last_write = 0
        self.keys: WeakValueDictionary[Key, _KeyLoads] = WeakValueDictionary()

    def record_write(self) -> None:
        """Keeps later calls from using the loads that are running, because their source may have changed."""
        with self.mutex:
            self.last_write = next(self.ticks)


class Caller:
    """One call's view of the loads of its key."""

    def __init__(self, shared: SharedLoads, key: Key) -> None:
        self._shared = shared
        self._own_load = 0
        with shared.mutex:
            self._loads = shared.keys.setdefault(key, _KeyLoads())
            self._last_write = shared.last_write
            self._began = next(shared.ticks)

    def finished(self) -> Finished | None:
        """Returns the result of a load that has ended during this call, if the call may use it."""
        return self._usable(self._began)

    def join(self, max_wait: float, *, is_outage: bool) -> Plan[Finished | None]:
        """Waits for a load that is recent enough. Returns `None` if this caller must load instead."""
        after = self._last_write if is_outage else self._began
        deadline = time.monotonic() + max_wait
        while True:
            with self._shared.mutex:
                if finished := self._usable(after):
                    return finished
                time_left = deadline - time.monotonic()
                if self._loads.running <= after or time_left <= 0:
                    self.begin_load()
                    return None
                changed = self._loads.changed
            yield Sleep(time_left, until=changed)

    def begin_load(self) -> None:
        """Registers a load by this caller, unless it has one. `end_load` must follow."""
        with self._shared.mutex:
            if not self._own_load:
                self._own_load = self._loads.running = next(self._shared.ticks)

    def share(self, data: bytes | None = None, error: Exception | None = None, *, is_encodable: bool = True) -> None:
        """Ends this caller's load with a result."""
        with self._shared.mutex:
            self._loads.finished = Finished(self._own_load, next(self._shared.ticks), data, error, is_encodable)
            self.end_load()

    def end_load(self) -> None:
        """Ends this caller's load, if it has one. Without a result, a waiting caller takes over."""
        if not self._own_load:
            return
        with self._shared.mutex:
            if self._loads.running == self._own_load:
                self._loads.running = 0
            self._own_load = 0
            changed, self._loads.changed = self._loads.changed, Signal()
        changed.set()

    def _usable(self, after: int) -> Finished | None:
        finished = self._loads.finished
        if finished is None or finished.ended < self._began:
            return None
        has_value = finished.error is None and finished.is_encodable
        return None if has_value and finished.began < after else finished
