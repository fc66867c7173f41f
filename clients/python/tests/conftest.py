import asyncio
import inspect
import signal
import uuid
from contextlib import ExitStack

import httpx
import pytest
from cluster import Cluster, quorate, until

from quorate import JSON, AsyncClient, Client, RequestError

BUCKETS = {
    "atomic": ["mode=linearizable"],
    "counters": ["mode=counter"],
    "sets": ["mode=set", "blind_writes=reject"],
    "maps": ["mode=map"],
    "feed": ["changes=true"],
    "cached": ["role=cache", "ttl=1h", "negative_ttl=1h", "stale_if_error=1h"],
}


class HealableCluster(Cluster):
    def wait_until_healthy(self):
        """Waits until every node can write to all replicas."""

        def is_healthy(endpoint):
            self.check_running()
            try:
                with Client(endpoint, max_attempts=1) as client:
                    return client.bucket("probe").put(uuid.uuid4().hex, b"", w=3, blind=True)
            except RequestError:
                return False

        for endpoint in self.endpoints:
            until(lambda endpoint=endpoint: is_healthy(endpoint))


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with HealableCluster(tmp_path_factory.mktemp("cluster")) as cluster, httpx.Client(trust_env=False) as http:
        cluster.wait_until_healthy()
        for name, settings in BUCKETS.items():
            quorate("bucket", "set", name, *settings, "--endpoint", cluster.endpoints[0], "--timeout=30s", "--wait=30s")

        def knows_buckets(endpoint):
            views = [http.get(f"{endpoint}/v1/buckets/{name}", timeout=30).json() for name in BUCKETS]
            return all(view["configured"] and not view["waits_for"] for view in views)

        until(lambda: all(map(knows_buckets, cluster.endpoints)))
        yield cluster


@pytest.fixture(scope="session")
def client(cluster):
    with Client(cluster.endpoints, timeout=30, max_attempts=100) as client:
        yield client


class Finishing:
    """A wrapper whose methods await their result, or collect it in a list if it is an iterator."""

    def __init__(self, target, runner):
        self._target = target
        self._runner = runner

    def __getattr__(self, name):
        async def finish(result):
            if inspect.isasyncgen(result):
                return [item async for item in result]
            if inspect.isgenerator(result):
                return list(result)
            return await result if inspect.iscoroutine(result) else result

        return lambda *args, **options: self._runner.run(finish(getattr(self._target, name)(*args, **options)))


@pytest.fixture(params=[Client, AsyncClient])
def connect(request):
    """Runs a test with each client. Yields a function that opens a bucket of JSON values."""

    def open_bucket(endpoints, name, max_attempts=100, **options):
        client = request.param(endpoints, timeout=60, max_attempts=max_attempts)
        clients.callback(Finishing(client, runner).close)
        return Finishing(client.bucket(name, JSON, **options), runner)

    with asyncio.Runner() as runner, ExitStack() as clients:
        yield open_bucket


@pytest.fixture(autouse=True)
def fail_instead_of_hanging():
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("the test hangs"))
    signal.alarm(1200)
    yield
    signal.alarm(0)


@pytest.fixture
def key():
    return uuid.uuid4().hex
