"""The near cache. Each rule has a test in which nothing else would hide its absence."""

import asyncio
import base64
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import httpx
import pytest
from cluster import DEADLINE, quorate, until
from proxy import problem, proxy
from test_fork import in_child

from quorate import JSON, AsyncClient, Client, NotAppliedError, Put, UnknownOutcomeError

NEAR = {"max_bytes": 1 << 20, "max_staleness": 3600}
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork.*:DeprecationWarning")


class Node:
    """A proxy for a node, which reports only the invalidations that the test gives it."""

    def __init__(self, endpoint):
        self._endpoint = endpoint
        self._pages = []
        self._delivered = 0
        self._hold = None
        self.fails_polls = False
        self.failed_polls = 0
        self.fails_reads = False
        self.loses_writes = False
        self.reads = []

    def respond(self, request):
        if "/invalidations" in request.path:
            return self._poll(httpx.URL(request.path).params.get("cursor"))
        if request.method != "GET":
            response = request.forward(self._endpoint)
            return None if self.loses_writes else response
        if self.fails_reads:
            return problem(503, "not_serving", "not_applied")
        response = request.forward(self._endpoint)
        if "/kv/" in request.path:
            hold, self._hold = self._hold, None
            self.reads.append(request)
            if hold:
                hold.wait(DEADLINE)
        return response

    def _poll(self, cursor):
        page = {"keys_b64": [], "reset": cursor is None, "cursor": cursor or str(len(self._pages))}
        if cursor:
            self._delivered = int(cursor)
            time.sleep(0.02)
            if self._delivered < len(self._pages):
                page |= self._pages[self._delivered] | {"cursor": str(self._delivered + 1)}
        if self.fails_polls:
            self.failed_polls += 1
            return problem(503, "not_serving", "not_applied")
        return httpx.Response(200, json=page)

    def report(self, *keys, reset=False):
        """Returns once the client has applied the report."""
        encoded = [base64.urlsafe_b64encode(key.encode()).decode().rstrip("=") for key in keys]
        self._pages.append({"keys_b64": encoded, "reset": reset})
        until(lambda: self._delivered == len(self._pages))

    @contextmanager
    def slow_read(self, bucket, key):
        """Starts a read, and delays the node's response to it until the block ends."""
        hold = self._hold = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            read = thread.submit(bucket.get, key)
            until(lambda: self._hold is None)
            try:
                yield read
            finally:
                hold.set()


@pytest.fixture
def node(cluster):
    return Node(cluster.endpoints[0])


@pytest.fixture
def connect(node):
    """Returns a function that opens a bucket through `node`, and waits for the subscription's first reset."""

    def open_bucket(name="cached", near=None, **options):
        client = Client(url, timeout=60, max_attempts=1, near_cache=NEAR | (near or {}))
        clients.append(client)
        bucket = client.bucket(name, JSON, **options)
        bucket.get("subscribe")
        until(lambda: client.near_cache_stats().resets)
        node.reads.clear()
        return client, bucket

    clients = []
    with proxy(node.respond) as (url, _):
        yield open_bucket
        for client in clients:
            client.close()


@pytest.fixture
def other(client, key):
    """The bucket `cached` as another process sees it. The key has the value 1."""
    bucket = client.bucket("cached", JSON)
    bucket.put(key, 1)
    return bucket


def is_hit(client, read):
    before = client.near_cache_stats().hits
    read()
    return client.near_cache_stats().hits > before


def test_an_entry_is_served_until_its_key_is_reported(connect, node, other, key):
    client, bucket = connect()
    assert (bucket.get(key).value, bucket.get(f"{key}/none").exists) == (1, False)
    other.put(key, 2)
    other.put(f"{key}/none", 2)
    assert bucket.get(key).value == 1
    node.report(key)
    assert (bucket.get(key).value, bucket.get(f"{key}/none").exists) == (2, False)
    stats = client.near_cache_stats()
    assert (stats.hits, stats.misses, stats.invalidations, len(node.reads)) == (2, 4, 1, 3)


@pytest.mark.parametrize("event", ["report", "reset", "own write"])
def test_a_read_that_overlaps_a_change_does_not_fill_the_cache(connect, node, other, key, event):
    _, bucket = connect()
    with node.slow_read(bucket, key) as read:
        (bucket if event == "own write" else other).put(key, 2)
        if event != "own write":
            node.report(*[key] * (event == "report"), reset=event == "reset")
    assert read.result().value == 1
    assert bucket.get(key).value == 2


def test_a_read_after_an_own_write_does_not_join_an_earlier_one(connect, node, other, key):
    _, bucket = connect()
    with node.slow_read(bucket, key):
        bucket.put(key, 2)
        assert bucket.get(key).value == 2
    assert bucket.get(key).value == 2


def test_concurrent_misses_share_a_request_and_keep_their_timeouts(connect, node, other, key):
    _, bucket = connect()
    with ThreadPoolExecutor(8) as threads, node.slow_read(bucket, key):
        reads = [threads.submit(bucket.get, key) for _ in range(8)]
        with pytest.raises(NotAppliedError, match="earlier read"):
            bucket.get(key, timeout=0.05)
    assert ([read.result().value for read in reads], len(node.reads)) == ([1] * 8, 1)


def test_a_lost_subscription_resumes_with_a_reset(connect, node, other, key):
    client, bucket = connect()
    bucket.get(key)
    other.put(key, 2)
    node.fails_polls = True
    until(lambda: node.failed_polls)
    assert bucket.get(key).value == 1
    node.fails_polls = False
    until(lambda: client.near_cache_stats().resets > 1)
    assert bucket.get(key).value == 2


def test_an_entry_bridges_an_outage_unless_its_key_was_reported(connect, node, other, key):
    _, bucket = connect()
    bucket.get(key)
    node.fails_reads = True
    node.report(reset=True)
    assert bucket.get(key).value == 1
    node.report(key)
    with pytest.raises(NotAppliedError):
        bucket.get(key)


def test_an_entry_that_bridged_an_outage_is_fetched_again(connect, node, other, key):
    _, bucket = connect()
    bucket.get(key)
    other.put(key, 2)
    node.fails_reads = True
    node.report(reset=True)
    assert bucket.get(key).value == 1
    node.fails_reads = False
    until(lambda: bucket.get(key).value == 2)


def test_max_staleness_holds_in_an_outage(connect, node, other, key):
    _, bucket = connect(near={"max_staleness": 0.2})
    bucket.get(key)
    node.fails_reads = node.fails_polls = True
    time.sleep(0.2)
    with pytest.raises(NotAppliedError):
        bucket.get(key)


def test_an_entry_ends_with_its_value(connect, key):
    _, bucket = connect("plain", r="one")
    bucket.put(key, 1, ttl=0.5)
    until(lambda: not bucket.get(key).exists)


def test_an_idle_subscription_ends_and_the_next_miss_starts_one(connect, key, monkeypatch):
    monkeypatch.setattr("quorate._subscription._WAIT", 0.05)
    before = set(threading.enumerate())
    client, bucket = connect(near={"max_staleness": 0.1})
    until(lambda: all(thread.name != "quorate" for thread in set(threading.enumerate()) - before))
    bucket.get(key)
    until(lambda: client.near_cache_stats().resets > 1)


@pytest.mark.parametrize(
    "write",
    [
        lambda bucket, key: bucket.put(key, 2),
        lambda bucket, key: bucket.update(key, lambda values: values[0] + 1),
        lambda bucket, key: bucket.increment(key),
        lambda bucket, key: bucket.batch([Put(key, 2)]),
        lambda bucket, key: bucket.transact([Put(key, 2)]),
    ],
)
@pytest.mark.parametrize("is_lost", [False, True])
def test_an_own_write_is_visible_to_all_handles_at_once(connect, node, client, key, write, is_lost):
    client.bucket("atomic", JSON).put(key, 1)
    near, bucket = connect("atomic", r="one")
    until(lambda: is_hit(near, lambda: bucket.get(key)))
    node.loses_writes = is_lost
    with suppress(UnknownOutcomeError):
        write(near.bucket("atomic", JSON), key)
    assert bucket.get(key).value == 2


def test_a_miss_demands_at_least_the_own_write(connect, node, key):
    _, bucket = connect("plain", r="one")
    _, atomic = connect("atomic", r="one")
    bucket.put(key, 1, blind=True, w="one")
    bucket.get(key)
    atomic.transact([Put(key, 1)])
    atomic.get(key)
    bucket.get(f"{key}/unwritten")
    bucket.batch([Put(f"{key}/batched", 1, blind=True)])
    bucket.get(f"{key}/batched")
    bucket.get(key, r="quorum")
    assert ["quorate-floor" in read.headers for read in node.reads] == [True, True, False, True, False]


def test_a_quorum_read_bypasses_and_corrects_the_cache(connect, client, key):
    near, bucket = connect("plain", r="one")
    client.bucket("plain", JSON).put(key, 1, w="all")
    assert bucket.get(key).value == 1
    client.bucket("plain", JSON).put(key, 2, w="all")
    assert bucket.get(key).value == 1
    assert near.bucket("plain", JSON).get(key).value == 2
    assert bucket.get(key).value == 2


def test_a_session_is_not_served_an_entry_older_than_it_has_seen(connect, client, key):
    _, bucket = connect("atomic", r="one")
    client.bucket("atomic", JSON).put(key, 1)
    session = bucket.session()
    session.get(key)
    client.bucket("atomic", JSON).put(key, 2)
    assert session.get(key).value == 2


def test_tokens_from_before_a_bucket_changed_its_role_are_dropped(cluster, key):
    flags = ["--endpoint", cluster.endpoints[0], "--timeout=30s", "--wait=30s"]
    quorate("bucket", "set", key, "role=cache", *flags)
    with Client(cluster.endpoints[0], timeout=30, near_cache=NEAR) as client:
        bucket = client.bucket(key, JSON, r="one")
        bucket.batch([Put(name, 1) for name in "abc"])
        quorate("bucket", "delete", key, "--yes", *flags)
        assert not bucket.get("a").exists
        assert bucket.put("b", 2).etag
        assert bucket.batch([Put("c", 2, blind=True)])[0].etag


def test_the_size_is_bounded_and_hot_keys_stay(connect, other, key):
    client, bucket = connect(near={"max_bytes": 50_000})
    names = [f"{key}/{index}" for index in range(12)]
    other.batch([*(Put(name, "x" * 10_000) for name in names), Put(f"{key}/large", "x" * 50_000)])
    bucket.get(key)
    for name in [*names, f"{key}/large"]:
        assert bucket.get(name).exists
        assert is_hit(client, lambda: bucket.get(key))
    stats = client.near_cache_stats()
    assert (stats.entries, 40_000 < stats.bytes <= 50_000) == (5, True)


def test_a_reader_cannot_change_an_entry(connect, other, key):
    other.put(key, [1], meta={"a": "b"})
    _, bucket = connect()
    first = bucket.get(key)
    first.value.append(2)
    first.siblings.pop().meta.clear()
    assert [(sibling.value, sibling.meta) for sibling in bucket.get(key).siblings] == [([1], {"a": "b"})]


def test_a_forked_child_has_its_own_entries_and_subscription(cluster, other, key):
    def follow():
        other.put(key, 2)
        assert bucket.get(key).value == 2
        until(lambda: is_hit(client, lambda: bucket.get(key)))
        other.put(key, 3)
        return until(lambda: bucket.get(key).value == 3)

    with Client(cluster.endpoints, timeout=30, near_cache=NEAR) as client:
        bucket = client.bucket("cached", JSON)
        until(lambda: is_hit(client, lambda: bucket.get(key)))
        assert in_child(follow)
        until(lambda: bucket.get(key).value == 3)


def test_a_purge_invalidates(cluster, key):
    with Client(cluster.endpoints, timeout=30, near_cache=NEAR) as client:
        bucket = client.bucket(key, JSON, r="one")
        bucket.put("k", 1, w="all")
        until(lambda: is_hit(client, lambda: bucket.get("k")))
        quorate("bucket", "purge", key, "--yes", "--endpoint", cluster.endpoints[1], "--timeout=30s", "--wait=30s")
        until(lambda: not bucket.get("k").exists)


def test_a_loop_of_async_hits_sees_a_change_and_close_ends_its_tasks(cluster, other, key):
    async def test():
        async with AsyncClient(cluster.endpoints, timeout=30, near_cache=NEAR) as client:
            bucket = client.bucket("cached", JSON)
            while not client.near_cache_stats().hits:
                await asyncio.gather(bucket.get(key), bucket.get(key))
            other.put(key, 2)
            deadline = time.monotonic() + DEADLINE
            while (await bucket.get(key)).value == 1:
                assert time.monotonic() < deadline
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(test())


def test_a_cancelled_read_or_subscription_leaves_no_stale_state(node, other, key):
    async def test(url):
        async with AsyncClient(url, timeout=60, near_cache=NEAR) as client:
            bucket = client.bucket("cached", JSON, r="one")
            read = asyncio.create_task(bucket.get(key))
            while not client.near_cache_stats().misses:
                await asyncio.sleep(0)
            read.cancel()
            while not client.near_cache_stats().hits:
                await bucket.get(key)
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            other.put(key, 2)
            assert (await bucket.get(key)).value == 2

    with proxy(node.respond) as (url, _):
        asyncio.run(test(url))


@pytest.mark.parametrize(
    ("near", "cause"),
    [
        (True, "must be a dict"),
        ({"max_bytes": 1}, "max_staleness must be"),
        ({**NEAR, "max_bytes": "1MB"}, "max_bytes must be"),
        ({**NEAR, "ttl": 1}, "unknown option 'ttl'"),
    ],
)
def test_bad_options_name_their_cause(cluster, near, cause):
    with pytest.raises((TypeError, ValueError), match=cause):
        Client(cluster.endpoints, near_cache=near)
