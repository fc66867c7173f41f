"""Time limits on a whole exchange, and the end of one that exceeds them.

httpx limits each read and write alone, so a peer that sends one byte at a time could hold a request for ever. The read
timeout of a request is therefore also the limit from its start to the end of its response.

Every connection closes with a reset. After an ordinary close, the kernel keeps sending a request that the client has
abandoned, so it could arrive long after its retry.
"""

import asyncio
import socket
import ssl
import struct
import sys
import time
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any

import httpcore
import httpx

_deadline: ContextVar[float] = ContextVar("deadline")
# A write gets the time that is left for each system call, so it is made in pieces that usually take one.
_WRITE_BYTES = 16 * 1024
_RESET_ON_CLOSE = [(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0))]
_ERRORS: list[tuple[type[Exception], type[httpx.TransportError]]] = [
    (httpcore.ConnectTimeout, httpx.ConnectTimeout),
    (httpcore.TimeoutException, httpx.ReadTimeout),
    (httpcore.ConnectError, httpx.ConnectError),
    (httpcore.NetworkError, httpx.ReadError),
    (httpcore.ProtocolError, httpx.ProtocolError),
]


def _limit_of(request: httpx.Request) -> float:
    return float(request.extensions["time_limit"])


def _time_left(timeout: float | None) -> float:
    left = _deadline.get() - time.monotonic()
    if left <= 0:
        raise httpcore.ReadTimeout("timed out")
    return left if timeout is None else min(left, timeout)


class _Stream(httpcore.NetworkStream):
    def __init__(self, stream: httpcore.NetworkStream) -> None:
        self._stream = stream

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self._stream.read(max_bytes, _time_left(timeout))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        for start in range(0, len(buffer), _WRITE_BYTES):
            self._stream.write(buffer[start : start + _WRITE_BYTES], _time_left(timeout))

    def close(self) -> None:
        self._stream.close()

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore.NetworkStream:
        return _Stream(self._stream.start_tls(ssl_context, server_hostname, _time_left(timeout)))

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)


class _Backend(httpcore.SyncBackend):
    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.NetworkStream:
        return _Stream(super().connect_tcp(host, port, timeout, local_address, socket_options))


class _Transport(httpx.BaseTransport):
    def __init__(self, verify: ssl.SSLContext, limits: httpx.Limits) -> None:
        self._pool = httpcore.ConnectionPool(
            ssl_context=verify,
            max_connections=limits.max_connections,
            max_keepalive_connections=limits.max_keepalive_connections,
            keepalive_expiry=limits.keepalive_expiry,
            network_backend=_Backend(),
            socket_options=_RESET_ON_CLOSE,
        )

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        url = request.url
        target = httpcore.URL(scheme=url.raw_scheme, host=url.raw_host, port=url.port, target=url.raw_path)
        _deadline.set(time.monotonic() + _limit_of(request))
        try:
            response = self._pool.request(
                request.method,
                target,
                headers=request.headers.raw,
                content=request.read() or None,
                extensions=request.extensions,
            )
        except Exception as error:
            for cause, raised in _ERRORS:
                if isinstance(error, cause):
                    raise raised(str(error)) from error
            raise
        return httpx.Response(response.status, headers=response.headers, stream=httpx.ByteStream(response.content))

    def close(self) -> None:
        self._pool.close()


def blocking_client(verify: ssl.SSLContext, limits: httpx.Limits, trust_env: bool) -> httpx.Client:
    return httpx.Client(transport=_Transport(verify, limits), trust_env=trust_env)


def async_client(verify: ssl.SSLContext, limits: httpx.Limits, trust_env: bool) -> httpx.AsyncClient:
    transport = httpx.AsyncHTTPTransport(verify=verify, limits=limits, socket_options=_RESET_ON_CLOSE)
    return httpx.AsyncClient(transport=transport, trust_env=trust_env)


async def send_in_time(client: httpx.AsyncClient, request: httpx.Request) -> httpx.Response:
    try:
        async with asyncio.timeout(_limit_of(request)):
            return await client.send(request)
    except TimeoutError:
        raise httpx.ReadTimeout("timed out") from None
