"""The entries of a near cache in one process, and the reads in flight that may fill it."""

import math
import sys
import threading
from collections import OrderedDict
from dataclasses import dataclass, field

from ._moment import Moment
from ._plan import Signal
from ._results import ReadResult
from ._session import LATEST

# Estimated bytes in the objects of an entry, of a sibling and of a metadata item, besides their contents.
_ENTRY_OVERHEAD = 750
_PART_OVERHEAD = 350


@dataclass
class Epoch:
    """A period in which a bucket's subscription has missed no change."""

    is_current: bool = True


@dataclass(slots=True)
class Cached:
    """A response. Its times are ages, in seconds since the read was sent."""

    result: ReadResult[bytes]
    floor: str
    began: Moment
    fresh_until: float
    epoch: Epoch
    """The epoch in which the read was sent."""
    retry_at: float = -math.inf
    """The time until which it is served despite a reset, because fetching it again has failed."""
    absent_until: float = 0
    """The time until which a key without a value is known to be missing from its source too."""

    def is_expired(self) -> bool:
        return self.began.elapsed() >= self.fresh_until

    def is_fresh(self, now: Moment) -> bool:
        age = now.since(self.began)
        return age < self.fresh_until and (self.epoch.is_current or age < self.retry_at)

    def meets(self, floors: list[str]) -> bool:
        """Returns whether this is as new as a session requires. Only an equal token is known to be."""
        return not floors or (floors == [self.floor] and self.floor != LATEST)

    def size(self, name: str) -> int:
        size = _ENTRY_OVERHEAD + len(name) + sys.getsizeof(self.result.key) + len(self.result.context) + len(self.floor)
        for sibling in self.result.siblings:
            size += _PART_OVERHEAD + len(sibling.data) + len(sibling.content_type or "")
            size += sum(_PART_OVERHEAD + len(name) + len(value) for name, value in sibling.meta.items())
        return size


@dataclass
class Fetch:
    """A read in flight, for which other readers of its key wait."""

    done: Signal = field(default_factory=Signal)
    entry: Cached | None = None


@dataclass(frozen=True)
class NearCacheStats:
    """The usage of a near cache. Reads that bypass it are not counted."""

    hits: int
    """Reads answered from memory, or by another read's request."""
    misses: int
    """Reads that fetched their key."""
    entries: int
    bytes: int
    """The size of the entries, including overhead."""
    invalidations: int
    """Entries dropped because the cluster reported a change of their key."""
    resets: int
    """Times that all entries of a bucket were invalidated, including the start of each subscription."""


class Table:
    """Entries by object name, which is `BUCKET/KEY_B64`. The least recently used are evicted first."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._mutex = threading.RLock()
        self._entries: OrderedDict[str, Cached] = OrderedDict()
        self._fetches: dict[str, Fetch] = {}
        self._bytes = self._hits = self._misses = self._invalidations = self._resets = 0

    def stats(self) -> NearCacheStats:
        with self._mutex:
            entries = len(self._entries)
            return NearCacheStats(self._hits, self._misses, entries, self._bytes, self._invalidations, self._resets)

    def peek(self, name: str) -> Cached | None:
        with self._mutex:
            return self._entries.get(name)

    def find(self, name: str, floors: list[str], now: Moment, own: Fetch) -> Cached | Fetch:
        """Returns a usable entry, or else the key's fetch. If that is `own`, the caller must run and `finish` it."""
        with self._mutex:
            entry = self._entries.get(name)
            if entry and entry.is_fresh(now) and entry.meets(floors):
                self._entries.move_to_end(name)
                self._hits += 1
                return entry
            fetch = self._fetches.setdefault(name, own)
            self._misses += fetch is own
            return fetch

    def count_hit(self) -> None:
        with self._mutex:
            self._hits += 1

    def finish(self, name: str, fetch: Fetch) -> None:
        """Stores a fetch's entry, unless the key was removed meanwhile, and wakes the readers that wait for it."""
        with self._mutex:
            if self._fetches.get(name) is fetch:
                del self._fetches[name]
                if fetch.entry:
                    self._store(name, fetch.entry)
        fetch.done.set()

    def remove(self, name: str, *, is_reported: bool = False) -> None:
        """Drops an entry, and keeps a read in flight from filling it or being joined by later readers."""
        with self._mutex:
            self._fetches.pop(name, None)
            self._invalidations += self._drop(name) and is_reported

    def remove_bucket(self, bucket: str) -> None:
        with self._mutex:
            for name in [*self._entries, *self._fetches]:
                if name.startswith(f"{bucket}/"):
                    self.remove(name)

    def remove_if_different(self, name: str, etag: str | None) -> None:
        with self._mutex:
            if (entry := self._entries.get(name)) and entry.result.etag != etag:
                self._drop(name)

    def count_reset(self) -> None:
        with self._mutex:
            self._resets += 1

    def _store(self, name: str, entry: Cached) -> None:
        self._drop(name)
        size = entry.size(name)
        if size <= self._max_bytes and not entry.is_expired():
            self._entries[name] = entry
            self._bytes += size
            while self._bytes > self._max_bytes:
                self._drop(next(iter(self._entries)))

    def _drop(self, name: str) -> bool:
        entry = self._entries.pop(name, None)
        if entry:
            self._bytes -= entry.size(name)
        return entry is not None
