"""`get_or_load` returns the loader's value whatever goes wrong in the cache, and reports the problem."""

import asyncio
import threading
from contextlib import contextmanager

import httpx
import pytest
from cluster import DEADLINE, quorate, until
from proxy import problem, proxy

from quorate import JSON, AsyncClient, Client, Put, RequestError

NEAR = {"max_bytes": 1 << 20, "max_staleness": 3600}


def never():
    pytest.fail("the loader ran")


@contextmanager
def reporting(endpoints, **options):
    """Yields a client, and a list of the kinds of its problems."""
    kinds = []
    with Client(
        endpoints, timeout=30, on_cache_problem=lambda problem: kinds.append(problem.kind), **options
    ) as client:
        yield client, kinds


async def count_loads(bucket, key, value):
    """Makes 20 concurrent calls, and returns the number of loads."""
    loads = []

    async def load():
        loads.append(1)
        await asyncio.sleep(0.05)
        return value

    assert await asyncio.gather(*(bucket.get_or_load(key, load) for _ in range(20))) == [value] * 20
    return len(loads)


@pytest.mark.parametrize(("name", "stored"), [("cached", b"7"), ("plain", b"old"), ("atomic", b"old")])
def test_a_value_that_does_not_decode_is_replaced_in_a_cache_and_kept_in_a_store(cluster, key, name, stored):
    with reporting(cluster.endpoints) as (client, kinds):
        client.bucket(name).put(key, b"old")
        assert client.bucket(name, JSON).get_or_load(key, lambda: 7) == 7
        assert kinds == ["undecodable"]
        assert client.bucket(name).get(key).value == stored


@pytest.mark.parametrize("name", ["cached", "plain"])
def test_a_value_or_key_that_cannot_be_cached_is_returned(cluster, key, name):
    with reporting(cluster.endpoints) as (client, kinds):
        bucket = client.bucket(name, JSON)
        for value in "x" * 1_100_000, object():
            assert bucket.get_or_load(key, lambda value=value: value) == value
        assert bucket.get_or_load("k" * 2000, lambda: 1) == 1
        assert kinds == ["not_stored", "not_stored", "read_failed"]


def test_concurrent_callers_load_a_value_that_cannot_be_cached_at_most_twice(cluster, key):
    async def test():
        async with AsyncClient(cluster.endpoints, timeout=30) as client:
            assert await count_loads(client.bucket("cached", JSON), key, "x" * 1_100_000) <= 2

    asyncio.run(test())


def test_problems_are_logged_sparingly_and_a_failing_hook_fails_no_call(cluster, caplog):
    for options in {}, {"on_cache_problem": lambda _: 1 / 0}:
        with Client(cluster.unused_endpoint, **options) as client:
            assert [client.bucket("cached").get_or_load("", lambda: b"v") for _ in range(2)] == [b"v"] * 2
    messages = [record.getMessage().split(":")[0] for record in caplog.records if record.name == "quorate"]
    assert messages == ["read_failed in bucket cached", "on_cache_problem failed", "on_cache_problem failed"]


def test_callers_bypass_a_cluster_that_hangs_until_it_responds(cluster, client, key):
    responds = threading.Event()
    kinds = set()

    def respond(request):
        return request.forward(cluster.endpoints[0]) if responds.wait(DEADLINE) else None

    async def test(url, requests):
        async with AsyncClient(url, timeout=30, on_cache_problem=lambda problem: kinds.add(problem.kind)) as hung:
            await count_loads(hung.bucket("cached", JSON, timeout=0.2), "first", 1)
            bucket = hung.bucket("cached", JSON)
            assert await count_loads(bucket, key, 1) == 1
            assert kinds == {"read_failed"}

            finish = asyncio.Event()
            slow = asyncio.create_task(bucket.get_or_load(key, finish.wait))
            await asyncio.sleep(0.01)
            write = asyncio.create_task(bucket.delete(f"{key}/other"))
            await asyncio.sleep(0.01)
            assert await count_loads(bucket, key, 2) == 1, "a load from before a write is not shared"
            finish.set()
            await slow
            leases = [request.path for request in requests if "quorate-lease" in request.headers]
            assert all("key_b64=Zmlyc3Q" in path for path in leases), "only the calls for `first` wait for the cluster"

            responds.set()
            await write
            while await bucket.get_or_load(key, lambda: asyncio.sleep(0.02, "direct")) != "cached":
                pass

    client.bucket("cached", JSON).put(key, "cached")
    with proxy(respond) as (url, requests):
        try:
            asyncio.run(test(url, requests))
        finally:
            responds.set()


def test_a_client_restores_its_cache_instead_of_writing_to_a_store(cluster, key):
    def has_cache():
        view = httpx.get(f"{cluster.endpoints[0]}/v1/buckets/{key}", trust_env=False, timeout=30).json()
        return view.get("ttl_jitter") == 7

    with reporting(cluster.endpoints[0], max_attempts=100) as (client, kinds):
        client.bucket(key).ensure(role="cache", ttl_jitter=7)
        bucket = client.bucket(key, JSON)
        uses = [
            lambda: bucket.put("k", 1),
            lambda: bucket.batch([Put("k", 1)]),
            lambda: bucket.get_or_load("k", lambda: 1),
        ]
        for use in uses:
            # The name is then as in a new cluster. A value in its store would keep the cache from being created.
            quorate("bucket", "delete", key, "--yes", "--endpoint", cluster.endpoints[0], "--timeout=30s")
            assert not has_cache()
            kinds.clear()
            use()
            until(has_cache)
            assert set(kinds) == {"settings_lost"}


def test_a_write_to_a_missing_cache_is_not_subject_to_the_rules_of_a_store(cluster, key):
    is_up = threading.Event()

    def respond(request):
        return request.forward(cluster.endpoints[0]) if is_up.is_set() else problem(503, "not_serving", "not_applied")

    with proxy(respond) as (url, _), reporting(url, max_attempts=100) as (client, kinds):
        bucket = client.bucket(key, JSON)
        # The last attempt may have too little time for a response, which leaves the outcome unknown.
        with pytest.raises(RequestError):
            bucket.ensure(role="cache", timeout=0.1)
        is_up.set()
        # In a store bucket, this write would need a context.
        bucket.put("k", 1, idempotency_key=key)
        assert kinds == ["settings_lost"]


def test_a_near_cache_answers_for_an_absent_key(cluster, client, key):
    with (
        proxy(lambda request: request.forward(cluster.endpoints[0])) as (url, requests),
        reporting(url, near_cache=NEAR) as (near, _),
    ):
        bucket = near.bucket("cached", JSON)
        assert bucket.get(key).value is None
        assert bucket.get_or_load(key, lambda: None) is None

        def sends_no_request():
            before = sum("/v1/kv/" in request.path for request in requests)
            assert [bucket.get_or_load(key, never) for _ in range(100)] == [None] * 100
            return before == sum("/v1/kv/" in request.path for request in requests)

        until(sends_no_request)
        client.bucket("cached").delete(key)
        until(lambda: bucket.get_or_load(key, lambda: 1) == 1)
