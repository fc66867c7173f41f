"""Clients, streams, sessions and locks that a child process inherits."""

import asyncio
import base64
import ctypes
import json
import multiprocessing
import os
import signal
import ssl
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import FrameType
from typing import Any, TypeVar, cast

import pytest
from cluster import DEADLINE, Cluster, quorate

from quorate import JSON, TEXT, AsyncClient, Bucket, Client, ConditionFailedError, LockLostError, Put

R = TypeVar("R")
Connect = Callable[..., Any]

LONG_TTL = 300
# Python 3.12 and later warn about the very case under test.
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork.*:DeprecationWarning")


def in_child(function: Callable[[], R], fork: Callable[[], int] = os.fork) -> R:
    """Calls the function in a forked process, and returns its result."""
    reader, writer = multiprocessing.Pipe(duplex=False)
    if (pid := fork()) == 0:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(DEADLINE)
            writer.send((None, function()))
        except BaseException as error:
            writer.send((repr(error), None))
        finally:
            os._exit(0)
    with reader, writer:
        assert os.waitpid(pid, 0)[1] == 0, "the child hung or crashed"
        failure, result = reader.recv()
    assert failure is None, f"the child raised {failure}"
    return cast(R, result)


def fork_at_each_line(files: tuple[str, ...], action: Callable[[], object], check: Callable[[], R]) -> list[R]:
    """Pauses `action` once at each line that it runs in these files, while another thread forks to run `check`."""
    results: dict[tuple[str, int], R] = {}

    def trace(frame: FrameType, event: str, _: object) -> Any:
        line = frame.f_code.co_filename, frame.f_lineno
        if event == "line" and line not in results:
            results[line] = other_thread.submit(in_child, check).result()
        return trace if line[0].endswith(files) else None

    with ThreadPoolExecutor(1) as other_thread:
        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            action()
        finally:
            sys.settrace(previous)
    return list(results.values())


class Echo(BaseHTTPRequestHandler):
    """A node that keeps connections open. Every value is the request's source port and session floor."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        value = json.dumps({"port": self.client_address[1], "floor": self.headers["quorate-floor"]})
        values = [{"value_b64": base64.urlsafe_b64encode(value.encode()).decode()}]
        entries = [{"key_b64": "aw", "etag": "1", "values": values}]
        settings = {"r": "quorum", "w": "quorum", "mode": "lww", "role": "store", "blind_writes": "allow"}
        page = {"keys": entries, "changes": entries, "gaps": [], "cursor": "next", "more": True}
        body = json.dumps({**entries[0], "siblings": values, "context": "c", **settings, **page}).encode()
        self.send_response_only(200)
        self.send_header("quorate-floor", "seen")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def echo_server(tls: ssl.SSLContext | None = None) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture(autouse=True)
def keep_idle_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps a slow machine from replacing a connection whose port a test compares."""
    monkeypatch.setattr("quorate._connections.IDLE_SECONDS", DEADLINE)


@pytest.fixture
def echo() -> Iterator[Client]:
    with echo_server() as url, Client(url, timeout=30, max_attempts=1) as client:
        yield client


@pytest.fixture(params=["http", "https"])
def connect(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Connect]:
    """Yields a function that creates one client of an echo server, and then deletes the CA file."""
    quorate("cert", "ca", cwd=tmp_path)
    quorate("cert", "node", "n1", cwd=tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "certs/n1.crt", tmp_path / "certs/n1.key")

    def create(kind: Connect) -> Any:
        client = kind(url, ca_file=tmp_path / "certs/ca.crt", timeout=30, max_attempts=1)
        # A worker that has changed its user or directory may be unable to read the file.
        (tmp_path / "certs/ca.crt").unlink()
        return client

    with echo_server(tls if request.param == "https" else None) as url:
        yield create


def echoed(bucket: Bucket[Any], field: str = "port") -> Any:
    return bucket.get("k").values[0][field]


inherited: dict[str, Bucket[str]] = {}


def read_and_put_again(key: str) -> tuple[str | None, bool]:
    value = inherited["bucket"].get(key).value
    try:
        inherited["bucket"].put(key, "again", if_absent=True)
    except ConditionFailedError:
        return value, False
    return value, True


def test_the_workers_of_a_pool_get_their_own_responses(cluster: Cluster, key: str) -> None:
    keys = [f"{key}/{number}" for number in range(100)]
    with Client(cluster.endpoints, timeout=30, max_attempts=100) as client:
        inherited["bucket"] = client.bucket("atomic", TEXT, r="quorum")
        inherited["bucket"].batch([Put(name, name) for name in keys])
        with multiprocessing.get_context("fork").Pool(4) as pool:
            results = pool.map_async(read_and_put_again, keys, chunksize=1).get(DEADLINE)
    assert results == [(name, False) for name in keys]


def test_a_child_neither_uses_nor_closes_the_parents_connection(connect: Connect) -> None:
    with connect(Client) as client:
        bucket = client.bucket("b", JSON)

        def child() -> list[int]:
            with client:
                return [echoed(bucket), in_child(lambda: echoed(bucket)), echoed(bucket)]

        parent = echoed(bucket)
        in_child(client.close)
        first, grandchild, second = in_child(child)
        assert len({parent, first, grandchild}) == 3
        assert (second, echoed(bucket)) == (first, parent)
    with pytest.raises(AssertionError, match=r"RuntimeError.*closed"):
        in_child(lambda: echoed(bucket))


def test_an_async_child_neither_uses_nor_closes_the_parents_connection(connect: Connect) -> None:
    client = connect(AsyncClient)

    async def port() -> Any:
        return (await client.bucket("b", JSON).get("k")).value["port"]

    async def child() -> Any:
        async with client:
            return await port()

    async def test() -> None:
        async with client:
            parent = await port()
            in_child(lambda: asyncio.run(client.close()))
            assert in_child(lambda: asyncio.run(child())) != parent
            assert await port() == parent

    asyncio.run(test())
    with pytest.raises(AssertionError, match=r"RuntimeError.*closed"):
        in_child(lambda: asyncio.run(port()))


def test_a_fork_that_skips_pythons_hooks_is_detected(echo: Client) -> None:
    bucket = echo.bucket("b", JSON)

    def fork_from_c() -> list[int]:
        # As a server written in C does. `PyDLL` keeps the GIL during the call.
        return [echoed(bucket), in_child(lambda: echoed(bucket), fork=ctypes.PyDLL(None).fork)]

    # Such a fork does not reset the GIL, so its child would hang if a thread of the echo server was waiting for it. An
    # ordinary child has no other thread.
    parent, child = in_child(fork_from_c)
    assert parent != child


def test_a_child_with_the_process_id_of_an_ancestor_is_detected(echo: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket, pid = echo.bucket("b", JSON), os.getpid()
    monkeypatch.setattr(os, "getpid", lambda: pid)
    parent = echoed(bucket)
    assert in_child(lambda: echoed(bucket)) != parent


@pytest.mark.parametrize("method", ["entries", "watch", "changes"])
def test_a_child_continues_a_stream_on_its_own_connection(echo: Client, method: str) -> None:
    stream = getattr(echo.bucket("b", JSON), method)("k")

    def port() -> Any:
        item = next(stream)
        return (item.changes[0] if method == "changes" else item).value["port"]

    parent = port()
    assert in_child(port) != parent
    assert port() == parent


@pytest.mark.parametrize("file", ["quorate/_session.py", "quorate/_connections.py"])
def test_a_child_keeps_a_session_that_another_thread_was_using(echo: Client, file: str) -> None:
    session = echo.bucket("b", JSON).session()
    session.get("k")
    assert set(fork_at_each_line((file,), lambda: session.get("k"), lambda: echoed(session, "floor"))) == {"seen"}


def test_a_child_can_check_a_lock_that_another_thread_was_checking(client: Client, key: str) -> None:
    with client.bucket("atomic").lock(key, LONG_TTL) as lock:
        assert set(fork_at_each_line(("quorate/_lock.py",), lambda: lock.lost, lambda: lock.lost)) == {True}


def test_a_child_does_not_hold_the_parents_lock(client: Client, key: str) -> None:
    def child() -> None:
        assert (lock.lost, lock.remaining) == (True, 0)
        lock.wait_until_lost()
        with pytest.raises(RuntimeError, match="not acquired"):
            _ = lock.fencing_token
        assert not lock.acquire(wait=0)
        assert lock.lost

    with client.bucket("atomic").lock(key, LONG_TTL) as lock:
        in_child(child)
        assert not lock.lost


def test_a_child_cannot_release_the_parents_lock(client: Client, key: str) -> None:
    def child() -> None:
        with pytest.raises(LockLostError, match="parent"):
            lock.release()
        with pytest.raises(LockLostError, match="parent"):
            lock.__exit__(None, None, None)
        # `sys.exit` inside the block keeps its status.
        lock.__exit__(SystemExit, SystemExit(0), None)

    bucket = client.bucket("atomic", r="quorum")
    with bucket.lock(key, LONG_TTL) as lock:
        in_child(child)
        assert bucket.get(key).exists


def test_a_child_acquires_an_inherited_lock_as_a_new_holder(client: Client, key: str) -> None:
    def child() -> str:
        bucket.delete(key)  # As if the parent's lock had expired.
        with lock:
            assert not lock.lost
            return lock.fencing_token

    bucket = client.bucket("atomic")
    lock = bucket.lock(key, LONG_TTL)
    lock.acquire()
    assert in_child(child) > lock.fencing_token
    with pytest.raises(LockLostError):
        lock.release()


def test_an_async_child_neither_holds_nor_releases_the_parents_lock(cluster: Cluster, key: str) -> None:
    client = AsyncClient(cluster.endpoints, timeout=30, max_attempts=100)
    bucket = client.bucket("atomic", r="quorum")
    lock = bucket.lock(key, LONG_TTL)

    async def child() -> None:
        assert lock.lost
        with pytest.raises(LockLostError, match="parent"):
            await lock.release()
        await lock.__aexit__(SystemExit, SystemExit(0), None)
        assert not await lock.acquire(wait=0)
        with pytest.raises(RuntimeError, match="not acquired"):
            await lock.release()

    async def test() -> None:
        async with client, lock:
            in_child(lambda: asyncio.run(child()))
            assert (await bucket.get(key)).exists

    asyncio.run(test())
