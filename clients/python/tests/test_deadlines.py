"""The timeout covers a whole exchange, however the endpoint spreads its reply."""

import asyncio
import select
import socket
import threading
from contextlib import contextmanager, suppress

import pytest
from cluster import DEADLINE

from quorate import AsyncClient, Client, UnknownOutcomeError

ENDLESS_REPLIES = [b"HTTP/1.1 200 OK\r\nx-padding: ", b"HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\n"]
TRICKLED_BYTES = 600


@contextmanager
def trickling(start):
    """Yields the URL of a server that sends `start` and then ten bytes a second, and the list of those bytes."""
    sent = []

    def serve(listener):
        with suppress(OSError), listener.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(start)
            while len(sent) < TRICKLED_BYTES and not done.wait(0.1):
                sent.append(connection.send(b"x"))

    done = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=[listener], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", sent
        finally:
            done.set()


def read_blocking(endpoints, key):
    with Client(endpoints, timeout=6) as client:
        return client.bucket("plain").get(key).value


def read_async(endpoints, key):
    async def read():
        async with AsyncClient(endpoints, timeout=6) as client:
            return (await client.bucket("plain").get(key)).value

    return asyncio.run(read())


@pytest.mark.parametrize("read", [read_blocking, read_async])
@pytest.mark.parametrize("start", ENDLESS_REPLIES, ids=["head", "body"])
def test_a_call_moves_on_from_an_endpoint_that_trickles(cluster, client, key, start, read):
    client.bucket("plain").put(key, b"v")
    with trickling(start) as (url, sent):
        assert read([url, cluster.endpoints[0]], key) == b"v"
        assert 0 < len(sent) < TRICKLED_BYTES


@pytest.mark.parametrize("client_class", [Client, AsyncClient])
def test_an_abandoned_request_resets_its_connection(client_class):
    async def write(url):
        client = client_class(url, timeout=2, max_attempts=1)
        # The blocking client raises before it returns anything to await.
        await client.bucket("b").increment("k")

    with socket.create_server(("127.0.0.1", 0)) as frozen:
        with pytest.raises(UnknownOutcomeError):
            asyncio.run(write(f"http://127.0.0.1:{frozen.getsockname()[1]}"))
        with frozen.accept()[0] as connection:
            # An ordinary close leaves the connection half open, which is no hang-up.
            poll = select.poll()
            poll.register(connection, select.POLLHUP)
            assert poll.poll(DEADLINE * 1000)
