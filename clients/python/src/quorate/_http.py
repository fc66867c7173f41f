"""HTTP/1.1 messages, without I/O. `httptools` parses them, and `_connections` sends them."""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Self
from urllib.parse import quote, urlsplit

import httptools

# A node's largest head has a context of 32 KiB, and its largest body is a batch or an object with all its siblings.
_MAX_HEAD_BYTES = 1 << 20
_MAX_RESPONSE_BYTES = 1 << 30
_DEFAULT_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, eq=False)
class Endpoint:
    url: str
    host: str
    port: int
    is_tls: bool
    authority: str
    """The host and, unless it is the default, the port."""
    path: str

    @classmethod
    def parse(cls, text: str) -> Self:
        try:
            url = urlsplit(text.strip())
            host, port = (url.hostname or "").encode("idna").decode(), url.port
        except ValueError as error:
            raise ValueError(f"invalid endpoint {text!r}: {error}") from None
        if "@" in url.netloc:
            raise ValueError("an endpoint cannot contain credentials; use the token option")
        if url.scheme not in _DEFAULT_PORTS or not re.fullmatch(r"[\w.:%-]+", host) or url.query or url.fragment:
            raise ValueError(f"invalid endpoint {text!r}; expected a URL such as http://127.0.0.1:7400")

        default_port = _DEFAULT_PORTS[url.scheme]
        authority = _bracketed(host) + ("" if port in (None, default_port) else f":{port}")
        path = quote(url.path.rstrip("/"), safe="/%")
        return cls(
            f"{url.scheme}://{authority}{path}", host, port or default_port, url.scheme == "https", authority, path
        )

    @property
    def address(self) -> str:
        return f"{_bracketed(self.host)}:{self.port}"


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


@dataclass(slots=True)
class Exchange:
    """One attempt of a request, with its limits."""

    endpoint: Endpoint
    encode: Callable[[], bytes]
    """Called once there is a connection, because a request states its age and the time that it has left."""
    connect_by: float
    """The `time.monotonic()` by which the lookup, the connection and TLS must be done."""
    deadline: float
    """The same for the end of the response, however the peer spreads it."""
    max_silence: float
    is_long_poll: bool


@dataclass(slots=True)
class Response:
    endpoint: Endpoint
    status: int
    headers: dict[str, str]
    """The names are in lower case."""
    content: bytes

    def json(self) -> Any:
        return json.loads(self.content.decode())


@dataclass(frozen=True)
class NoResponse:
    cause: OSError
    was_sent: bool
    """Whether any part of the request may have left this process."""


def _format_parameter(name: str, value: object) -> str:
    if isinstance(value, list):
        return "&".join(_format_parameter(name, each) for each in value)
    text = str(value).lower() if isinstance(value, bool) else str(value)
    return f"{name}={text if text.isascii() and text.isalnum() else quote(text, safe='')}"


def encode_request(
    endpoint: Endpoint,
    method: str,
    path: str,
    query: Mapping[str, object],
    headers: Mapping[str, str],
    body: bytes | None,
) -> bytes:
    search = "&".join([_format_parameter(name, value) for name, value in query.items() if value not in (None, [])])
    lines = [f"{method} {endpoint.path}{path}{search and '?'}{search} HTTP/1.1", f"host: {endpoint.authority}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    if body is not None or method not in ("GET", "DELETE"):
        lines.append(f"content-length: {len(body or b'')}")

    head = "\r\n".join(lines)
    if not head.count("\r") == head.count("\n") == len(lines) - 1:
        raise ValueError("a header cannot contain a line break")
    return f"{head}\r\n\r\n".encode() + (body or b"")


class ResponseReader:
    """Parses the responses on one connection. `httptools` calls the methods whose names begin with `on_`."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._parser = httptools.HttpResponseParser(self)
        self.begin()

    def begin(self) -> None:
        """Forgets the previous response, and expects another."""
        self.response: Response | None = None
        self.is_reusable = False
        """Whether the connection can take another request."""
        self.received = 0
        self._status = 0
        self._headers: dict[str, str] = {}
        self._body: list[bytes] = []

    def feed(self, data: bytes) -> None:
        """Takes the next bytes, or none at the end. Raises `ConnectionError` if they cannot make a response."""
        if not data:
            has_length = "content-length" in self._headers or "transfer-encoding" in self._headers
            if has_length or not self._status:
                raise ConnectionError("the connection was closed before the end of the response")
            self.response = Response(self._endpoint, self._status, self._headers, b"".join(self._body))
            return

        self.received += len(data)
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.is_reusable = False
            if self.response is None:
                raise ConnectionError(f"the response is not HTTP ({error})") from None
        if self.received > (_MAX_RESPONSE_BYTES if self._status else _MAX_HEAD_BYTES):
            raise ConnectionError("the response is too large")

    def on_message_begin(self) -> None:
        if self.response is not None:
            raise ConnectionError("a response without a request")

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        name, value = raw_name.decode("latin-1").lower(), raw_value.decode("latin-1").rstrip()
        self._headers[name] = f"{self._headers[name]}, {value}" if name in self._headers else value

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        # A proxy may send an interim response first.
        if status < 200:
            self._headers = {}
        else:
            self._status = status

    def on_body(self, data: bytes) -> None:
        self._body.append(data)

    def on_message_complete(self) -> None:
        if self._status:
            self.response = Response(self._endpoint, self._status, self._headers, b"".join(self._body))
            self.is_reusable = self._parser.should_keep_alive()
