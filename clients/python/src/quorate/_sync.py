"""The blocking client."""

import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import EllipsisType
from typing import Any, Generic, Self, TypeVar, Unpack, overload

from ._batch import BatchResult, batch
from ._bucket import BucketCore, Settings
from ._cache_state import CacheStates
from ._codecs import BYTES, Codec
from ._delete_range import DeleteRangeOptions, delete_range
from ._ensure import BucketSettings, ensure, log_unconfirmed
from ._failover import ClientOptions, Nodes
from ._indexes import IndexScope, IndexStatus, drop_index, ensure_index, indexes
from ._load import Load, LoadOptions
from ._lock import POLL_INTERVAL, BaseLock
from ._near_cache import NearCache
from ._near_read import get
from ._near_table import NearCacheStats
from ._operations import (
    BucketOptions,
    Delete,
    DeleteOptions,
    Duration,
    Get,
    Increment,
    IncrementOptions,
    Key,
    Operation,
    Patch,
    PatchOptions,
    Put,
    PutOptions,
    ReadOptions,
    Touch,
    TouchOptions,
    UpdateOptions,
    checked,
)
from ._plan import Plan
from ._problems import Reporter
from ._query import Query, QueryCountOptions, QueryOptions, QueryPageOptions
from ._results import ChangePage, Entry, Page, ReadResult, Row, Sum, WriteResult
from ._runners import BlockingRunner
from ._streams import (
    CountOptions,
    Feed,
    FeedOptions,
    KeysOptions,
    KeysPageOptions,
    Listing,
    ListOptions,
    ListPageOptions,
    Stream,
    Watch,
)
from ._trace import background_context
from ._transaction import BaseTransaction, Conditions, TransactOptions, transact
from ._update import update

T = TypeVar("T")
R = TypeVar("R")


class Client:
    """A pool of connections to a cluster. Threads can share it and its bucket handles."""

    def __init__(self, endpoints: str | Iterable[str], **options: Unpack[ClientOptions]) -> None:
        """Takes the nodes' URLs, as a list or separated by commas. It connects at the first request."""
        self._nodes = Nodes(endpoints, options)
        self._settings: dict[str, Settings] = {}
        self._caches = CacheStates(Reporter(options.get("on_cache_problem")))
        near = options.get("near_cache")
        self._near = None if near is None else NearCache(self._nodes, near)
        self._runner = BlockingRunner(self._nodes)
        if self._near:
            weakref.finalize(self, self._near.close)

    @overload
    def bucket(self, name: str, **options: Unpack[BucketOptions]) -> "Bucket[bytes]": ...
    @overload
    def bucket(self, name: str, codec: Codec[T], **options: Unpack[BucketOptions]) -> "Bucket[T]": ...
    def bucket(self, name: str, codec: Codec[Any] = BYTES, **options: Unpack[BucketOptions]) -> "Bucket[Any]":
        """Returns a handle whose values have the codec's type, and whose requests default to these options."""
        defaults = checked(options, BucketOptions)
        return Bucket(
            self, BucketCore(self._nodes, self._settings, name, codec, defaults, self._near, self._caches.of(name))
        )

    def near_cache_stats(self) -> NearCacheStats:
        """Returns the counts and size of this process's near cache."""
        if self._near is None:
            raise RuntimeError("the client has no near cache; create it with the near_cache option")
        return self._near.table.stats()

    def close(self) -> None:
        if self._near:
            self._near.close()
        self._runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self, plan: Plan[R]) -> R:
        return self._runner.run(plan)


class Bucket(Generic[T]):
    """A handle to a bucket, from `Client.bucket`."""

    def __init__(self, client: Client, core: BucketCore[T]) -> None:
        self._client, self._core = client, core

    def session(self) -> "Bucket[T]":
        """Returns a handle that, at any level, reads its own writes and never sees a key go back in time."""
        return Bucket(self._client, self._core.session())

    def ensure(self, *, timeout: Duration = 30, **settings: Unpack[BucketSettings]) -> None:
        """Creates the bucket if needed, and changes only the named settings. It writes nothing if they already hold.

        If they hold on a node that reaches no majority, which may have changed them, it logs a warning and succeeds.
        """
        if not self.ensure_and_confirm(timeout=timeout, **settings):
            log_unconfirmed(self._core.name)

    def ensure_and_confirm(self, *, timeout: Duration = 30, **settings: Unpack[BucketSettings]) -> bool:
        """Like `ensure`, but returns whether a majority of the members has confirmed the settings."""
        return self._client._run(ensure(self._core, settings, timeout))

    def ensure_index(
        self, name: str, fields: str | Sequence[str], *, scope: IndexScope = "bucket", timeout: Duration = 600
    ) -> IndexStatus:
        """Creates an index on these JSON Pointers if needed, and waits until it is ready."""
        return self._client._run(ensure_index(self._core, name, fields, scope, timeout))

    def indexes(self, *, timeout: Duration | None = None) -> list[IndexStatus]:
        """Returns the bucket's indexes in the order of their names, with each member's progress."""
        return self._client._run(indexes(self._core, timeout))

    def drop_index(self, name: str, *, timeout: Duration = 30) -> None:
        """Removes an index. Fails with the code `not_known` if there is none of that name."""
        self._client._run(drop_index(self._core, name, timeout))

    def get(self, key: Key, **options: Unpack[ReadOptions]) -> ReadResult[T]:
        """Reads all siblings of a key. A key without a value is no error."""
        return self._client._run(get(self._core, Get(key, **options)))

    def get_or_load(self, key: Key, loader: Callable[[], T | None], **options: Unpack[LoadOptions]) -> T | None:
        """Returns the key's value. On a miss it stores what `loader` returns, which is `None` for "not found".

        In a cache bucket, one caller per region loads while the others wait. Whatever goes wrong in the cache, the
        call returns a loader's result, and reports the problem to `on_cache_problem` or the log.
        """
        return self._client._run(Load(self._core, key, loader, options).run())

    def put(self, key: Key, value: T, **options: Unpack[PutOptions]) -> WriteResult:
        """Replaces the values that `context` covers or, without one, the current values."""
        return self._client._run(self._core.write(Put(key, value, **options)))

    def delete(self, key: Key, **options: Unpack[DeleteOptions]) -> WriteResult:
        """Removes the values that `context` covers or, without one, the current values."""
        return self._client._run(self._core.write(Delete(key, **options)))

    def delete_prefix(self, prefix: Key, **options: Unpack[DeleteRangeOptions]) -> int:
        """Deletes the keys with a prefix, and returns their number. It is not atomic."""
        return self._client._run(delete_range(self._core, options, prefix=prefix))

    def delete_range(
        self, start: Key = "", end: Key | EllipsisType = ..., *, prefix: Key = "", **options: Unpack[DeleteRangeOptions]
    ) -> int:
        """Deletes the keys from `start` and below `end`, and returns their number. It is not atomic.

        Omit a bound that should not apply: `None` is an error. An empty `start` or `prefix` excludes no key.
        """
        return self._client._run(delete_range(self._core, options, prefix=prefix, start=start, end=end))

    def update(self, key: Key, function: Callable[[list[T]], T], **options: Unpack[UpdateOptions]) -> T:
        """Replaces the key's siblings with `function(siblings)`, and returns that value.

        A concurrent write survives as a sibling. In a linearizable bucket, or a cache without a source, it makes
        the function run again instead. In a bucket with `order_by`, a higher value stays, and is returned instead.
        The value keeps its metadata and expiry, unless the call or handle sets them. A bucket's TTL can extend it.
        """
        return self.update_entry(key, lambda current: function(current.values), **options)

    def update_entry(self, key: Key, function: Callable[[ReadResult[T]], T], **options: Unpack[UpdateOptions]) -> T:
        """Like `update`, but the function gets the whole result of the read, which shows a concurrent delete."""
        return self._client._run(update(self._core, key, function, options))

    def increment(self, key: Key, amount: int = 1, **options: Unpack[IncrementOptions]) -> int:
        """Adds to a number in a counter, linearizable or cache bucket, and returns the sum."""
        return self.increment_with_expiry(key, amount, **options).value

    def increment_with_expiry(self, key: Key, amount: int = 1, **options: Unpack[IncrementOptions]) -> Sum:
        """Like `increment`, but also returns the time at which the sum expires, if it does."""
        return self._client._run(self._core.increment(Increment(key, amount, **options)))

    def touch(self, key: Key, **options: Unpack[TouchOptions]) -> bool:
        """Gives a value the expiry of `ttl`, or of the handle or bucket. Returns `False` if the key has no value.

        It never revives a key, and never undoes a concurrent write.
        """
        return self._client._run(self._core.touch(Touch(key, **options)))

    def get_and_touch(self, key: Key, **options: Unpack[TouchOptions]) -> Entry[T]:
        """Like `touch`, but returns the key's siblings as `get` does, in the same request."""
        return self._client._run(self._core.get_and_touch(Touch(key, **options)))

    def patch(self, key: Key, **options: Unpack[PatchOptions]) -> ReadResult[T]:
        """Changes a counter, set or map with `add`, `remove`, `set`, `increment` and `clear`."""
        return self._client._run(self._core.read(Patch(key, **options)))

    def batch(self, operations: Iterable[Operation[T]]) -> list[BatchResult[T]]:
        """Runs operations, those on one key in order, and returns the result or error of each. It is not atomic."""
        return self._client._run(batch(self._core, operations))

    def transact(
        self,
        operations: Iterable[Operation[T]],
        conditions: Conditions | None = None,
        **options: Unpack[TransactOptions],
    ) -> list[Entry[T]]:
        """Applies all operations if all conditions hold, and returns the key's state after each."""
        return self._client._run(transact(self._core, operations, conditions or {}, options))

    def transaction(self, function: Callable[["Transaction[T]"], R]) -> R:
        """Runs `function`, and applies its writes at one instant at which its reads were current.

        It runs again after a conflict, so it should have no other effects. If it raises, nothing is written.
        """
        conflicts = 0
        while True:
            transaction = Transaction(self._client, self._core)
            try:
                result = function(transaction)
            except Exception:
                # An error too may be the result of reads that do not belong together.
                if self._client._run(transaction._commit(conflicts, discard_writes=True)):
                    raise
            else:
                if self._client._run(transaction._commit(conflicts)):
                    return result
            conflicts += 1

    def lock(self, key: Key, ttl: Duration) -> "Lock":
        """Returns a lock that is not yet acquired, and that expires `ttl` after its last renewal."""
        return Lock(self._client, self._core, key, ttl)

    def keys(self, prefix: Key = "", **options: Unpack[KeysOptions]) -> Iterator[Key]:
        """Lists keys in byte order, or in reverse. With `delimiter`, a folder stands for the keys below it."""
        listing = Listing(self._core, prefix, options, KeysOptions, values=False)
        return (entry.key for entry in self._iterate(listing))

    def entries(self, prefix: Key = "", **options: Unpack[ListOptions]) -> Iterator[Entry[T]]:
        """Lists keys like `keys`, with their values and contexts."""
        return self._iterate(Listing(self._core, prefix, options, values=True))

    def query(self, index: str, **options: Unpack[QueryOptions]) -> Iterator[Row[T]]:
        """Lists the matching rows of an index by term and key, or in reverse. An operand of `None` is JSON's null."""
        return self._iterate(Query(self._core, index, options, values=True))

    def query_keys(self, index: str, **options: Unpack[QueryOptions]) -> Iterator[Key]:
        """Lists the key of each row of `query`, without transferring values."""
        return (row.key for row in self._iterate(Query(self._core, index, options, values=False)))

    def keys_page(
        self, prefix: Key = "", *, limit: int, cursor: str | None = None, **options: Unpack[KeysPageOptions]
    ) -> Page[Key]:
        """Returns the `limit` items of `keys` that follow the `cursor` of an earlier page."""
        listing = Listing(self._core, prefix, options, KeysOptions, values=False)
        page = self._client._run(listing.page(limit, cursor))
        return Page([entry.key for entry in page.items], page.cursor)

    def entries_page(
        self, prefix: Key = "", *, limit: int, cursor: str | None = None, **options: Unpack[ListPageOptions]
    ) -> Page[Entry[T]]:
        """Returns the `limit` items of `entries` that follow the `cursor` of an earlier page."""
        return self._client._run(Listing(self._core, prefix, options, values=True).page(limit, cursor))

    def query_page(
        self, index: str, *, limit: int, cursor: str | None = None, **options: Unpack[QueryPageOptions]
    ) -> Page[Row[T]]:
        """Returns the `limit` items of `query` that follow the `cursor` of an earlier page."""
        return self._client._run(Query(self._core, index, options, values=True).page(limit, cursor))

    def query_keys_page(
        self, index: str, *, limit: int, cursor: str | None = None, **options: Unpack[QueryPageOptions]
    ) -> Page[Key]:
        """Returns the `limit` items of `query_keys` that follow the `cursor` of an earlier page."""
        page = self._client._run(Query(self._core, index, options, values=False).page(limit, cursor))
        return Page([row.key for row in page.items], page.cursor)

    def count(self, prefix: Key = "", **options: Unpack[CountOptions]) -> int:
        """Counts the keys of a prefix or range, up to `limit`."""
        return self._client._run(Listing(self._core, prefix, options, CountOptions, values=False).count())

    def query_count(self, index: str, **options: Unpack[QueryCountOptions]) -> int:
        """Counts the rows of `query`, up to `limit`. A key with two matching array elements counts twice."""
        return self._client._run(Query(self._core, index, options, QueryCountOptions, values=False).count())

    def watch(self, key: Key, **options: Unpack[ReadOptions]) -> Iterator[ReadResult[T]]:
        """Yields the key's state now and after each change. It may skip states."""
        return self._iterate(Watch(self._core, key, options))

    def changes(self, prefix: Key = "", **options: Unpack[FeedOptions]) -> Iterator[ChangePage[T]]:
        """Yields the pages of the change feed after `cursor`. With `follow=False`, it ends once it has caught up."""
        return self._iterate(Feed(self._core, prefix, options))

    def _iterate(self, stream: Stream[R]) -> Iterator[R]:
        while not stream.is_done:
            yield from self._client._run(stream.next_items())


class Transaction(BaseTransaction[T]):
    """The argument of the function of `Bucket.transaction`."""

    def __init__(self, client: Client, bucket: BucketCore[T]) -> None:
        super().__init__(bucket)
        self._client = client

    def get(self, key: Key) -> T | None:
        """Returns the key's value, or the one that this transaction has written."""
        return self._client._run(self._get(key))


class Lock(BaseLock):
    """A lock that a background thread renews. `with` acquires and releases it."""

    def __init__(self, client: Client, bucket: BucketCore[Any], key: Key, ttl: Duration) -> None:
        super().__init__(bucket, key, ttl)
        self._client = client

    def _reset(self) -> None:
        super()._reset()
        self._stop = threading.Event()
        self._renewer: threading.Thread | None = None

    def acquire(self, wait: Duration | None = None) -> bool:
        """Takes the lock. Returns `False` if it is still taken after `wait`, which by default has no limit."""
        if not self._client._run(self._acquire(wait)):
            return False
        self._stop.clear()
        context = background_context()
        self._renewer = threading.Thread(target=context.run, args=[self._renew], name="quorate-lock", daemon=True)
        self._renewer.start()
        return True

    def wait_until_lost(self) -> None:
        """Blocks until the lock is lost or released."""
        while remaining := self.remaining:
            time.sleep(min(remaining, POLL_INTERVAL))

    def release(self) -> None:
        """Releases the lock. Raises `LockLostError` if it was lost. After any other error, it expires by itself."""
        self._check_releasable()
        self._stop.set()
        if self._renewer:
            self._renewer.join()
        self._client._run(self._release())

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *error: object) -> None:
        if not self._is_child_unwinding(error):
            self.release()

    def _renew(self) -> None:
        while not self.lost and not self._stop.wait(self._client._run(self._renew_if_due())):
            pass
