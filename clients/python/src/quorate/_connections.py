"""The pools of connections of the blocking and the asyncio client.

Every connection closes with a reset. After an ordinary close, the kernel keeps sending a request that the client has
abandoned, so it could arrive long after its retry.
"""

import asyncio
import socket
import ssl
import struct
import sys
import time
from collections import deque
from collections.abc import Iterable
from contextlib import nullcontext, suppress
from typing import Generic, TypeVar, cast

from ._http import Endpoint, Exchange, NoResponse, Response, ResponseReader
from ._lookup import Lookup, lookups_of, time_left, with_time_limits

# For each endpoint: the idle connections, and the asyncio client's requests in flight, apart from long polls.
MAX_CONNECTIONS = 256
# Nodes and proxies close an idle connection later than this, so they rarely do as a request is sent.
IDLE_SECONDS = 5
# The idle time after which an event loop looks for a close that has arrived, but has not been read.
_CHECK_AFTER_IDLE = 0.02
_READ_BYTES = 1 << 16
_RESET_ON_CLOSE = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)


class _BlockingConnection:
    def __init__(self, endpoint: Endpoint, connected: socket.socket) -> None:
        self.reader = ResponseReader(endpoint)
        self._socket = connected

    def is_open(self) -> bool:
        """Returns whether the peer has neither closed this idle connection nor sent anything."""
        self._socket.setblocking(False)
        try:
            self._socket.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return False

    def close(self) -> None:
        self._socket.close()

    def send(self, exchange: Exchange, request: bytes) -> Response:
        reader, unsent = self.reader, memoryview(request)
        # A peer that refuses a large request may respond and close before it has read all of it.
        with suppress(ConnectionError, ssl.SSLError):
            while unsent:
                self._socket.settimeout(min(time_left(exchange.deadline), exchange.max_silence))
                unsent = unsent[self._socket.send(unsent) :]

        while reader.response is None:
            self._socket.settimeout(min(time_left(exchange.deadline), exchange.max_silence))
            reader.feed(self._socket.recv(_READ_BYTES))
        reader.is_reusable &= not unsent
        return reader.response


class _AsyncConnection(asyncio.Protocol):
    _transport: asyncio.Transport

    def __init__(self, endpoint: Endpoint) -> None:
        self.reader = ResponseReader(endpoint)
        self._error: OSError | None = None
        self._waiter: asyncio.Future[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        # Some systems refuse the option if the peer has already closed the connection.
        with suppress(OSError):
            transport.get_extra_info("socket").setsockopt(*_RESET_ON_CLOSE)

    def data_received(self, data: bytes) -> None:
        try:
            self.reader.feed(data)
        except ConnectionError as error:
            self._error = error
        # A peer that refuses a large request may respond before it has read all of it.
        if self.reader.is_reusable and self._transport.get_write_buffer_size() > 0:
            self.reader.is_reusable = False
        if self._error or self.reader.response:
            self._wake()

    def connection_lost(self, error: Exception | None) -> None:
        if error is None and self.reader.response is None and self._error is None:
            self.data_received(b"")
        self._error = self._error or (
            error if isinstance(error, OSError) else ConnectionError("the connection was lost")
        )
        self._wake()

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)

    def is_open(self) -> bool:
        return self._error is None and self.reader.received == 0 and not self._transport.is_closing()

    def close(self) -> None:
        self._transport.abort()

    async def send(self, exchange: Exchange, request: bytes) -> Response:
        loop, reader, transport = asyncio.get_running_loop(), self.reader, self._transport
        transport.write(request)

        progress = None
        while reader.response is None:
            if self._error:
                raise self._error
            previous, progress = progress, (transport.get_write_buffer_size(), reader.received)
            if progress == previous:
                raise TimeoutError("timed out")

            self._waiter = loop.create_future()
            timer = loop.call_later(min(time_left(exchange.deadline), exchange.max_silence), self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
        return reader.response


C = TypeVar("C", _BlockingConnection, _AsyncConnection)


class _Host(Generic[C]):
    """One endpoint's addresses and idle connections. It has no mutex, which a forked child could inherit locked."""

    def __init__(self, lookup: Lookup) -> None:
        self.lookup = lookup
        self._idle: deque[tuple[float, C]] = deque()
        self._is_closed = False

    def take(self) -> C | None:
        """Returns the connection that was used last, so that the others can expire."""
        while True:
            try:
                expires_at, connection = self._idle.pop()
            except IndexError:
                return None
            if time.monotonic() < expires_at and connection.is_open():
                return connection
            connection.close()

    def idle_time(self) -> float:
        """Returns how long the connection that `take` tries first has been idle."""
        return time.monotonic() - (self._idle[-1][0] - IDLE_SECONDS) if self._idle else 0

    def release(self, connection: C) -> None:
        if not connection.reader.is_reusable:
            connection.close()
            return

        now, idle = time.monotonic(), self._idle
        connection.reader.begin()
        idle.append((now + IDLE_SECONDS, connection))
        # Another thread may take the last one meanwhile.
        with suppress(IndexError):
            while self._is_closed or len(idle) > MAX_CONNECTIONS or idle[0][0] < now:
                idle.popleft()[1].close()

    def close(self) -> None:
        self._is_closed = True
        while connection := self.take():
            connection.close()


class BlockingPool:
    """Connections that threads can share. Closing it leaves a request in flight to end by itself."""

    def __init__(self, endpoints: Iterable[Endpoint], tls: ssl.SSLContext | None) -> None:
        self._hosts = {endpoint: _Host[_BlockingConnection](found) for endpoint, found in lookups_of(endpoints).items()}
        self._tls = tls

    def close(self) -> None:
        for host in self._hosts.values():
            host.close()

    def send(self, exchange: Exchange) -> Response | NoResponse:
        host = self._hosts[exchange.endpoint]
        try:
            connection = host.take() or self._connect(exchange, host.lookup)
        except OSError as error:
            return NoResponse(error, was_sent=False)

        try:
            return connection.send(exchange, exchange.encode())
        except OSError as error:
            return NoResponse(error, was_sent=True)
        finally:
            host.release(connection)

    def _connect(self, exchange: Exchange, lookup: Lookup) -> _BlockingConnection:
        endpoint, deadline = exchange.endpoint, exchange.connect_by
        failure = OSError("the name has no address")
        for address, limit in with_time_limits(lookup.addresses().result(time_left(deadline)), deadline):
            connect_by = time.monotonic() + limit
            plain = None
            try:
                plain = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
                plain.setsockopt(*_RESET_ON_CLOSE)
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                plain.settimeout(limit)
                plain.connect((address, endpoint.port))
                if not (self._tls and endpoint.is_tls):
                    return _BlockingConnection(endpoint, plain)
                plain.settimeout(time_left(connect_by))
                return _BlockingConnection(endpoint, self._tls.wrap_socket(plain, server_hostname=endpoint.host))
            except OSError as error:
                failure = error
                if plain:
                    plain.close()
        raise failure


class AsyncPool:
    """The connections of one event loop. Closing it fails the requests in flight."""

    def __init__(self, endpoints: Iterable[Endpoint], tls: ssl.SSLContext | None) -> None:
        self._hosts = {endpoint: _Host[_AsyncConnection](found) for endpoint, found in lookups_of(endpoints).items()}
        # A burst of tasks would otherwise use up the process's file descriptors.
        self._slots = {endpoint: asyncio.Semaphore(MAX_CONNECTIONS) for endpoint in self._hosts}
        self._busy: set[_AsyncConnection] = set()
        self._tls = tls

    async def close(self) -> None:
        for host in self._hosts.values():
            host.close()
        for connection in self._busy:
            connection.close()
        # The loop closes the sockets in its next turn.
        await asyncio.sleep(0)

    async def send(self, exchange: Exchange) -> Response | NoResponse:
        # A long poll takes no slot, so that it cannot starve other requests.
        if exchange.is_long_poll:
            return await self._send(exchange)

        slots = self._slots[exchange.endpoint]
        try:
            async with _timeout_at(exchange.connect_by) if slots.locked() else nullcontext():
                await slots.acquire()
        except TimeoutError:
            return NoResponse(TimeoutError(f"all {MAX_CONNECTIONS} connections were busy"), was_sent=False)
        try:
            return await self._send(exchange)
        finally:
            slots.release()

    async def _send(self, exchange: Exchange) -> Response | NoResponse:
        host = self._hosts[exchange.endpoint]
        if host.idle_time() > _CHECK_AFTER_IDLE:
            # A write on a closed connection has an unknown outcome. Two turns of the loop include a poll of sockets.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        try:
            connection = host.take() or await self._connect(exchange, host.lookup)
        except OSError as error:
            return NoResponse(error, was_sent=False)

        self._busy.add(connection)
        try:
            return await connection.send(exchange, exchange.encode())
        except OSError as error:
            return NoResponse(error, was_sent=True)
        finally:
            self._busy.remove(connection)
            host.release(connection)

    async def _connect(self, exchange: Exchange, lookup: Lookup) -> _AsyncConnection:
        endpoint, deadline = exchange.endpoint, exchange.connect_by
        async with _timeout_at(deadline):
            addresses = await asyncio.wrap_future(lookup.addresses())

        loop = asyncio.get_running_loop()
        tls, name = (self._tls, endpoint.host) if endpoint.is_tls else (None, None)
        failure = OSError("the name has no address")
        for address, limit in with_time_limits(addresses, deadline):
            try:
                async with asyncio.timeout(limit):
                    _, connection = await loop.create_connection(
                        lambda: _AsyncConnection(endpoint), address, endpoint.port, ssl=tls, server_hostname=name
                    )
                return connection
            except OSError as error:
                failure = error
        raise failure


def _timeout_at(deadline: float) -> asyncio.Timeout:
    # An event loop may have another clock than `time.monotonic`.
    return asyncio.timeout(deadline - time.monotonic())
