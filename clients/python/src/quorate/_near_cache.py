"""The state of a client's near cache.

A miss registers a `Fetch`, for which concurrent readers wait. A write or a reported change removes the key, fetch
included, so a read that overlapped it cannot fill the cache. Writes and misses share floor tokens, so the next miss
cannot get an older value from a lagging replica either. A reset ends the `Epoch` of a bucket's entries and fetches.

A forked child has no thread for its parent's subscriptions, so it starts with no entries. It keeps the floor tokens.
"""

import time
from collections.abc import Mapping

from ._failover import NearCacheOptions, Nodes
from ._near_table import Epoch, Table
from ._operations import checked
from ._plan import Plan, Sleep, Spawn
from ._process import PerProcess
from ._session import Floors
from ._subscription import Subscription
from ._wire import seconds

SINGLE_REPLICA = ("one", "local_one", 1, "1")
"""The levels of the reads that a near cache answers."""
# Each subscription takes a connection. Further buckets rely on `max_staleness`.
_MAX_SUBSCRIPTIONS = 64
# The longest time for which the first miss in a bucket waits for its subscription.
_MAX_SUBSCRIBE_WAIT = 0.25


class NearCache:
    def __init__(self, nodes: Nodes, options: NearCacheOptions) -> None:
        if not isinstance(options, Mapping):
            raise TypeError(f"near_cache must be a dict with max_bytes and max_staleness, got {options!r}")
        given = checked(options, NearCacheOptions)
        max_bytes = given.get("max_bytes")
        if not isinstance(max_bytes, int) or max_bytes < 1:
            raise ValueError(f"max_bytes must be a positive int, got {max_bytes!r}")
        self.max_staleness = seconds("max_staleness", given.get("max_staleness"))
        self.floors = Floors()
        self.is_closed = False
        self._nodes = nodes
        self._table = PerProcess(lambda: Table(max_bytes))
        self._subscriptions: PerProcess[dict[str, Subscription]] = PerProcess(dict)

    @property
    def table(self) -> Table:
        return self._table.get()

    def close(self) -> None:
        """Ends the subscriptions after their current polls. It takes no mutex, so a finalizer can call it."""
        self.is_closed = True

    def epoch(self, bucket: str, max_wait: float) -> Plan[Epoch]:
        """Subscribes to a bucket if needed. A subscription starts with a reset, so this waits briefly for that."""
        running = self._subscriptions.get()
        if bucket not in running and len(running) >= _MAX_SUBSCRIPTIONS:
            return Epoch()
        new = Subscription(self._nodes, self.table, bucket)
        subscription = running.setdefault(bucket, new)
        subscription.last_miss = time.monotonic()

        def end() -> None:
            new.epoch.is_current = False
            del running[bucket]
            new.started.set()

        if subscription is new:
            yield Spawn(new.run(self.max_staleness, lambda: self.is_closed), end)
        if not subscription.started.is_set:
            yield Sleep(min(max_wait, _MAX_SUBSCRIBE_WAIT), until=subscription.started)
            # Later misses do not wait again.
            subscription.started.set()
        return subscription.epoch
