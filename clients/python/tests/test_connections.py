"""Name lookups, connections and unusual responses, in both clients."""

import asyncio
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import urlsplit

import pytest
from cluster import DEADLINE, Cluster

from quorate import AsyncClient, Client, ErrorCode, NotAppliedError, UnknownOutcomeError

Increment = Callable[..., int]

COUNTED = b'{"siblings": [{"value": "1"}]}'
OK = b"HTTP/1.1 200 OK\r\nquorate-floor: f\r\n"
SIZED = OK + b"content-length: %d\r\n\r\n%s" % (len(COUNTED), COUNTED)
real_getaddrinfo = socket.getaddrinfo


@pytest.fixture(params=["blocking", "asyncio"])
def increment(request: pytest.FixtureRequest) -> Increment:
    """Returns a function that sends `times` increments through one new client, and returns the sum of their results."""

    def blocking(url: str, times: int = 1, between: Callable[[], object] = tuple, **options: Any) -> int:
        with Client(url, **options) as client:
            return sum((client.bucket("b").increment("k", blind=True), between())[0] for _ in range(times))

    async def with_tasks(url: str, times: int = 1, between: Callable[[], object] = tuple, **options: Any) -> int:
        total = 0
        async with AsyncClient(url, **options) as client:
            for _ in range(times):
                total += await client.bucket("b").increment("k", blind=True)
                await asyncio.to_thread(between)
        return total

    return blocking if request.param == "blocking" else lambda *given, **named: asyncio.run(with_tasks(*given, **named))


@contextmanager
def replying(response: bytes, before_close: Callable[[], object] = tuple) -> Iterator[tuple[int, threading.Semaphore]]:
    """Yields the port of a server that answers one request on each connection, and a count of the closed ones."""
    closed = threading.Semaphore(0)

    def serve() -> None:
        with suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    connection.recv(65536)
                    connection.sendall(response)
                    before_close()
                closed.release()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1], closed


def resolve_node(monkeypatch: pytest.MonkeyPatch, addresses: list[str], wait: Callable[[], object] = tuple) -> None:
    """Gives the name `node.test` these addresses, after `wait`."""

    def look_up(host: str | bytes, *rest: Any, **named: Any) -> Any:
        if host not in ("node.test", b"node.test"):
            return real_getaddrinfo(host, *rest, **named)
        wait()
        return [found for address in addresses for found in real_getaddrinfo(address, *rest, **named)]

    monkeypatch.setattr("socket.getaddrinfo", look_up)


def test_a_slow_lookup_within_the_timeout_succeeds(increment: Increment, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve_node(monkeypatch, ["127.0.0.1"], lambda: time.sleep(1.5))
    with replying(SIZED) as (port, _):
        assert increment(f"http://node.test:{port}", timeout=DEADLINE, max_attempts=1) == 1


def test_the_timeout_covers_a_lookup(increment: Increment, monkeypatch: pytest.MonkeyPatch) -> None:
    has_given_up, has_resolved = threading.Event(), threading.Event()
    resolve_node(monkeypatch, ["127.0.0.1"], lambda: has_given_up.wait(DEADLINE / 8) or has_resolved.set())
    with replying(SIZED) as (port, _):
        with pytest.raises(NotAppliedError):
            increment(f"http://node.test:{port}", timeout=0.3)
        has_given_up.set()
        assert not has_resolved.is_set()


def test_a_slow_lookup_starts_those_of_the_others(increment: Increment, monkeypatch: pytest.MonkeyPatch) -> None:
    # No lookup ends until both have begun, and the call has only one attempt.
    both = threading.Barrier(2, timeout=DEADLINE / 8)
    resolve_node(monkeypatch, ["127.0.0.1"], both.wait)
    with replying(SIZED) as (port, _), replying(SIZED) as (other, _):
        assert increment(f"http://node.test:{port},http://node.test:{other}", timeout=DEADLINE, max_attempts=1) == 1


@contextmanager
def silent(address: str, port: int) -> Iterator[None]:
    """Makes the kernel ignore connections to a loopback address, by filling a listener's queue."""
    with socket.create_server((address, port), backlog=0), socket.create_connection((address, port)):
        yield


def test_a_silent_address_leaves_time_for_the_next(increment: Increment, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve_node(monkeypatch, ["127.0.0.2", "127.0.0.1"])
    with replying(SIZED) as (port, _), silent("127.0.0.2", port):
        assert increment(f"http://node.test:{port}", timeout=6, max_attempts=1) == 1


def test_a_call_that_ends_in_the_tls_handshake_is_not_applied(increment: Increment) -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen, pytest.raises(NotAppliedError):
        increment(f"https://127.0.0.1:{frozen.getsockname()[1]}", timeout=0.5, max_attempts=1)


def test_a_connection_that_closed_while_idle_fails_no_request(increment: Increment) -> None:
    with replying(SIZED) as (port, closed):
        assert increment(f"http://127.0.0.1:{port}", 3, closed.acquire, timeout=DEADLINE, max_attempts=1) == 3


def test_a_connection_that_closed_while_the_loop_was_blocked_fails_no_request() -> None:
    async def increment_twice() -> None:
        async with AsyncClient(f"http://127.0.0.1:{port}", timeout=DEADLINE, max_attempts=1) as client:
            for _ in range(2):
                assert await client.bucket("b").increment("k", blind=True) == 1
                may_close.release()
                closed.acquire()
                time.sleep(0.1)

    may_close = threading.Semaphore(0)
    with replying(SIZED, may_close.acquire) as (port, closed):
        asyncio.run(increment_twice())


def test_a_client_works_in_one_event_loop_after_another(cluster: Cluster, key: str) -> None:
    bucket = AsyncClient(cluster.endpoints, timeout=DEADLINE, max_attempts=1).bucket("plain")
    for value in (b"1", b"2", b"3"):
        asyncio.run(bucket.put(key, value))
        assert asyncio.run(bucket.get(key)).value == value


RESPONSES = {
    "until the close": OK + b"\r\n" + COUNTED,
    "chunked": OK + b"transfer-encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n" % (len(COUNTED), COUNTED),
    "after an interim one": b"HTTP/1.1 103 Early Hints\r\nquorate-floor: other\r\n\r\n" + SIZED,
    "with a large head": SIZED.replace(OK, OK + b"quorate-context: " + b"c" * 200_000 + b"\r\n"),
    "before an unasked one": SIZED + b"HTTP/1.1 408 Request Timeout\r\ncontent-length: 0\r\n\r\n",
}


@pytest.mark.parametrize("response", RESPONSES.values(), ids=RESPONSES.keys())
def test_each_form_of_a_response_is_read(increment: Increment, response: bytes) -> None:
    with replying(response) as (port, _):
        assert increment(f"http://127.0.0.1:{port}", timeout=DEADLINE, max_attempts=1) == 1


BROKEN = {"empty": b"", "cut short": SIZED[:-1], "redis": b"-ERR\r\n", "endless head": OK + b"x: " + b"x" * 2_000_000}


@pytest.mark.parametrize("response", BROKEN.values(), ids=BROKEN.keys())
def test_a_broken_response_leaves_the_outcome_unknown(increment: Increment, response: bytes) -> None:
    with replying(response) as (port, _), pytest.raises(UnknownOutcomeError) as raised:
        increment(f"http://127.0.0.1:{port}", timeout=DEADLINE, max_attempts=1)
    assert raised.value.code is ErrorCode.UNREACHABLE


def open_sockets() -> int:
    def is_socket(descriptor: str) -> bool:
        with suppress(OSError):
            return os.readlink(f"/proc/self/fd/{descriptor}").startswith("socket:")
        return False

    return sum(map(is_socket, os.listdir("/proc/self/fd")))


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
def test_cancelled_calls_leak_no_sockets(cluster: Cluster, key: str) -> None:
    async def cancel_calls() -> None:
        before = open_sockets()
        async with AsyncClient(cluster.endpoints, timeout=DEADLINE) as client:
            # Each call is cancelled after another number of the loop's turns, so that some end in every step.
            for turns in list(range(20)) * 30:
                call = asyncio.create_task(client.bucket("plain").get(key))
                for _ in range(turns):
                    await asyncio.sleep(0)
                call.cancel()
                await asyncio.wait([call])
            # The client may keep idle connections, for a call and for a probe beside it.
            assert open_sockets() - before <= 2 * len(cluster.endpoints)
        assert open_sockets() <= before

    asyncio.run(cancel_calls())


def test_a_thousand_tasks_share_a_bounded_number_of_connections(cluster: Cluster, client: Client, key: str) -> None:
    client.bucket("plain").put(key, b"v")

    async def read_all() -> tuple[list[bytes | None], int]:
        peers = set()

        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            peers.add(writer.get_extra_info("peername"))
            node = urlsplit(cluster.endpoints[0])
            from_node, to_node = await asyncio.open_connection(node.hostname, node.port)
            await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

        async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(OSError):
                while data := await reader.read(65536):
                    writer.write(data)
            writer.close()

        async with await asyncio.start_server(relay, "127.0.0.1", backlog=1000) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            async with AsyncClient(url, timeout=DEADLINE) as tasks:
                reads = await asyncio.gather(*[tasks.bucket("plain").get(key) for _ in range(1000)])
        return [read.value for read in reads], len(peers)

    values, connections = asyncio.run(read_all())
    assert values == [b"v"] * 1000
    assert connections <= 256


@pytest.mark.parametrize(
    "text", ["node:7400", "ftp://node", "http://", "http://node:port", "http://a b", "http://n?x=1"]
)
def test_an_invalid_endpoint_is_refused_at_once(text: str) -> None:
    with pytest.raises(ValueError, match="invalid endpoint"):
        Client(text)
