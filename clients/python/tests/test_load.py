"""`get_or_load` and its leases."""

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import DEADLINE, until
from proxy import proxy

from quorate import JSON, AsyncClient, Client, ErrorCode

# Prints "calling", then "loading" if it gets the lease, and then the value. Its loader returns a line of its input.
PROCESS = """
import sys
from quorate import JSON, Client

def load():
    print("loading", flush=True)
    return int(input())

bucket = Client(sys.argv[1], timeout=30).bucket("cached", JSON)
print("calling", flush=True)
print(bucket.get_or_load(sys.argv[2], load))
"""


@pytest.fixture
def start(key):
    def start(endpoint):
        command = [sys.executable, "-c", PROCESS, endpoint, key]
        processes.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        return processes[-1]

    processes = []
    yield start
    for process in processes:
        process.kill()
        process.communicate()


@pytest.fixture
def watched(cluster):
    """Yields a handle, its proxy's URL, and a function that lists the lease actions that it has sent."""

    def actions():
        return [request.headers.get("quorate-lease", "none").split()[0] for request in requests]

    with (
        proxy(lambda request: request.forward(cluster.endpoints[0])) as (url, requests),
        Client(url, timeout=30) as client,
    ):
        yield client.bucket("cached", JSON), url, actions


def never():
    pytest.fail("the loader ran")


def fail():
    raise OSError("the source is down")


def test_one_process_loads_for_all_however_long_it_takes(cluster, start):
    holder = start(cluster.endpoints[0])
    assert [holder.stdout.readline(), holder.stdout.readline()] == ["calling\n", "loading\n"]
    waiters = [start(endpoint) for endpoint in cluster.endpoints[1:]]
    assert [waiter.stdout.readline() for waiter in waiters] == ["calling\n"] * 2
    time.sleep(3.5)  # Without renewals, the lease would lapse.
    assert holder.communicate("7\n", DEADLINE)[0] == "7\n"
    assert [waiter.communicate("8\n", DEADLINE)[0] for waiter in waiters] == ["7\n"] * 2


def test_a_waiter_takes_over_from_a_holder_that_dies(cluster, client, start, key):
    holder = start(cluster.endpoints[1])
    assert [holder.stdout.readline(), holder.stdout.readline()] == ["calling\n", "loading\n"]
    bucket = client.bucket("cached", JSON)
    problems = []
    with Client(cluster.endpoints, on_cache_problem=problems.append) as impatient:
        assert impatient.bucket("cached", JSON).get_or_load(key, lambda: 9, max_wait=0.01, timeout=3) == 9
    assert [problem.kind for problem in problems] == ["slow_load"]
    holder.kill()
    assert bucket.get_or_load(key, lambda: 8) == 8
    assert bucket.get(key).value == 8


def test_values_and_absence_are_cached(client, key):
    bucket = client.bucket("cached", JSON)
    assert [bucket.get_or_load(key, loader) for loader in (lambda: (0,), never)] == [[0], [0]]
    assert [bucket.get_or_load(f"{key}/none", loader) for loader in (lambda: None, never)] == [None, None]


def test_a_backed_cache_loads_what_its_store_lacks(client, key):
    store, cache = client.bucket("loader-store", JSON), client.bucket("loader-front", JSON)
    store.ensure(ttl=3600)
    cache.ensure(role="cache", backing="loader-store")
    # The layout change of a new cache drops its first entries.
    until(lambda: cache.get_or_load(key, lambda: 1) == 1 and cache.get(key).exists)
    assert not store.get(key).exists
    store.put(key, 2)
    until(lambda: cache.get_or_load(key, lambda: 1) == 2)


@pytest.mark.parametrize(("loader", "error"), [(fail, OSError), (sys.exit, SystemExit)])
def test_a_failed_load_releases_the_lease(watched, key, loader, error):
    bucket, _, actions = watched
    with pytest.raises(error):
        bucket.get_or_load(key, loader)
    until(lambda: "release" in actions())
    assert bucket.get_or_load(key, lambda: 1) == 1


@pytest.mark.parametrize("loader", [object, lambda: "x" * (1 << 20)])
def test_a_value_that_cannot_be_cached_releases_the_lease(watched, key, loader):
    bucket, _, actions = watched
    bucket.get_or_load(key, loader)
    until(lambda: "release" in actions())
    assert bucket.get_or_load(key, lambda: 1) == 1


def test_the_waiters_of_a_handle_share_a_failure(watched, key):
    bucket, _, actions = watched
    loading = threading.Event()

    def fail_after_the_others_wait():
        loading.set()
        until(lambda: actions().count("acquire") >= 4)
        fail()

    with ThreadPoolExecutor(4) as threads:
        calls = [threads.submit(bucket.get_or_load, key, fail_after_the_others_wait)]
        assert loading.wait(DEADLINE)
        calls += [threads.submit(bucket.get_or_load, key, never) for _ in range(3)]
    assert [str(call.exception()) for call in calls] == ["the source is down"] * 4
    assert bucket.get_or_load(key, lambda: 1) == 1


def test_a_stale_value_replaces_a_failure(client, key):
    bucket = client.bucket("cached", JSON)
    bucket.get_or_load(key, lambda: 1, ttl=0.1)
    failures = []
    until(lambda: bucket.get_or_load(key, lambda: failures.append(1) or fail()) == 1 and failures)


@pytest.mark.parametrize("name", ["cached", "plain", "atomic"])
def test_a_write_during_a_load_wins(client, key, name):
    bucket = client.bucket(name, JSON)
    bucket.get_or_load(key, lambda: bucket.put(key, "written") and "loaded")
    assert bucket.get(key).values == ["written"]
    bucket.get_or_load(f"{key}/other", lambda: "loaded")
    assert bucket.get_or_load(f"{key}/other", never) == "loaded"


@pytest.mark.parametrize("name", ["cached", "plain", "atomic"])
def test_a_delete_during_a_load_wins(client, key, name):
    def load():
        bucket.delete(key, context=bucket.put(key, "written").context)
        return "loaded"

    bucket = client.bucket(name, JSON)
    bucket.get_or_load(key, load)
    assert not bucket.get(key).exists


def test_the_loader_answers_in_an_outage_and_after_a_rejection(cluster, key):
    with Client(cluster.unused_endpoint, max_attempts=1) as cut_off:
        assert cut_off.bucket("cached", JSON).get_or_load(key, lambda: 1) == 1
    problems = []
    with Client(cluster.endpoints, timeout=30, on_cache_problem=problems.append) as client:
        assert client.bucket("cached", JSON).get_or_load(key, lambda: 2, r="most") == 2
    assert [(problem.key, problem.cause.code) for problem in problems] == [(key, ErrorCode.BAD_PARAMETER)]


def test_a_loaded_value_reaches_the_near_cache(cluster, key):
    with Client(cluster.endpoints, timeout=30, near_cache={"max_bytes": 1 << 20, "max_staleness": 3600}) as client:
        bucket = client.bucket("cached", JSON)
        assert bucket.get_or_load(key, lambda: 1) == 1
        assert bucket.get(key).value == 1
        hits = client.near_cache_stats().hits
        until(lambda: bucket.get_or_load(key, never) == 1 and client.near_cache_stats().hits > hits)


def test_tasks_share_a_load_and_a_cancelled_one_releases_its_lease(watched, key):
    _, url, actions = watched
    loads = []

    async def load():
        loads.append(1)
        while "renew" not in actions():
            await asyncio.sleep(0.02)
        return len(loads)

    async def test():
        async with AsyncClient(url, timeout=30) as client:
            bucket = client.bucket("cached", JSON)
            holder = asyncio.create_task(bucket.get_or_load(key, load))
            while not loads:
                await asyncio.sleep(0.02)
            holder.cancel()
            assert await asyncio.gather(*(bucket.get_or_load(key, load) for _ in range(4))) == [2] * 4
            assert holder.cancelled()
            assert "release" in actions()

    asyncio.run(test())
