"""The means with which a scenario is declared, calls a client and inspects the nodes."""

import base64
import json
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, TypeVar

import httpx
from drivers import Call, CallError, Driver
from nodes import Nodes

LIBRARIES = ("rust", "python", "typescript")
CLIENTS = (*LIBRARIES, "cli")

F = TypeVar("F", bound=Callable[..., None])


@dataclass(frozen=True)
class Scenario:
    function: Callable[..., None]
    topic: str
    clients: tuple[str, ...]
    settings: dict[str, Any]
    arguments: dict[str, Any]
    is_cut: bool
    is_alone: bool
    is_basic: bool

    def __str__(self) -> str:
        details = " ".join(f"{name}={value}" for name, value in (self.settings | self.arguments).items())
        return f"{self.topic} {self.function.__name__} {details}".strip()


SCENARIOS: list[Scenario] = []


def scenario(
    topic: str,
    clients: Iterable[str] = CLIENTS,
    *,
    bucket: dict[str, Any] | None = None,
    cut: bool = False,
    alone: bool = False,
    basic: bool = False,
    **arguments: Any,
) -> Callable[[F], F]:
    """Runs a function for each client, with a `Case` and the `arguments`. Repeat the decorator for other arguments.

    `bucket` has the bucket's settings. The far node lags, or with `cut` is cut off. `alone` gives the case a bucket and
    a client process of its own. `basic` adds it to the basic tier.
    """

    def register(function: F) -> F:
        SCENARIOS.append(Scenario(function, topic, tuple(clients), bucket or {}, arguments, cut, alone, basic))
        return function

    return register


@dataclass(frozen=True)
class Handle:
    """A client's handle to the key of a case, through one node. Each operation of the drivers is a method."""

    case: "Case"
    endpoint: str
    options: dict[str, Any] = field(default_factory=dict)

    def with_options(self, **options: Any) -> "Handle":
        return replace(self, options=options)

    def __getattr__(self, op: str) -> Callable[..., Any]:
        def call(argument: Any = None, **options: Any) -> Any:
            case = self.case
            return case.driver.call(Call(op, self.endpoint, case.bucket, case.key, argument, self.options, options))

        return call


@dataclass(frozen=True)
class Request:
    """A client's request, as a proxy has received it."""

    nodes: Nodes
    method: str
    path: str
    headers: httpx.Headers
    body: bytes

    @property
    def writes(self) -> bool:
        if self.method == "POST":
            return any(operation["op"] != "get" for operation in json.loads(self.body)["ops"])
        return self.method != "GET"

    def send(self, node: str | None = None, parameters: str = "") -> httpx.Response:
        """Passes the request on, by default to the near node."""
        url = (node or self.nodes.near) + self.path + parameters
        return self.nodes.http.request(self.method, url, headers=self.headers, content=self.body)


Respond = Callable[[Request], httpx.Response | None]
"""A proxy's handler. With `None`, the proxy closes the connection."""


@dataclass(frozen=True)
class Case:
    """One run of a scenario through one client, on a key of its own. Its methods bypass the client."""

    client: str
    driver: Driver
    nodes: Nodes
    bucket: str
    key: str

    @property
    def near(self) -> Handle:
        return Handle(self, self.nodes.near)

    @property
    def far(self) -> Handle:
        return Handle(self, self.nodes.far)

    def request(self, method: str, *, body: Any = None, headers: dict[str, str] | None = None, **query: Any) -> Any:
        """Sends a request for the key to the near node, and returns the JSON of the response."""
        url = f"{self.nodes.near}/v1/kv/{self.bucket}/{self.key}"
        headers = {"accept": "application/vnd.quorate.object+json"} | (headers or {})
        encoded = {name.encode(): value.encode() for name, value in headers.items()}
        content = None if body is None else json.dumps(body)
        response = self.nodes.http.request(
            method, url, params={"timeout": "20s", **query}, headers=encoded, content=content
        )
        assert response.is_success, response.text
        return response.json() if response.content else None

    def seed(self, item: str, *, meta: str = "", **query: Any) -> None:
        """Stores a value on all replicas, beside any others. `meta` becomes its metadata `by` and its content type."""
        headers = {"quorate-meta-by": f"{meta} é", "content-type": f"application/{meta}+json"} if meta else {}
        self.request("PUT", body=[item], headers=headers, w="all", **query)

    def siblings(self, r: str = "all") -> list[dict[str, Any]]:
        return list(self.request("GET", r=r, repair="off")["siblings"])

    def values(self, r: str = "all") -> list[Any]:
        return [json.loads(sibling["value"]) for sibling in self.siblings(r) if not sibling.get("deleted")]

    def before_first_put(self, action: Callable[[], int | None]) -> AbstractContextManager[Handle]:
        """Yields a handle through a proxy, which fails the first PUT with the status that `action` returns, if any."""
        return self.on_first_write(lambda put: httpx.Response(status) if (status := action()) else put.send())

    def on_first_write(self, respond: Respond) -> AbstractContextManager[Handle]:
        """Yields a handle through a proxy, which passes all other requests to the near node."""
        first = [respond]
        return self.proxy(lambda request: first.pop()(request) if first and request.writes else request.send())

    def recording_reads(self, reads: list[bool]) -> AbstractContextManager[Handle]:
        """Yields a handle through a proxy, which records for each PUT whether its node first read another replica."""

        def respond(request: Request) -> httpx.Response:
            response = request.send(parameters="&explain=1" if request.writes else "")
            if explain := response.headers.get("quorate-explain"):
                steps = json.loads(base64.urlsafe_b64decode(explain + "==")).get("steps", [])
                reads.append(any(step["step"] == "read" for step in steps))
            return response

        return self.proxy(respond)

    @contextmanager
    def proxy(self, respond: Respond) -> Iterator[Handle]:
        """Yields a handle through a proxy that adds no header of its own."""
        nodes = self.nodes

        class Proxy(BaseHTTPRequestHandler):
            def serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                headers = [(name.encode(), value.encode("latin-1")) for name, value in self.headers.items()]
                response = respond(Request(nodes, self.command, self.path, httpx.Headers(headers), body))
                if response is None:
                    return

                self.send_response_only(response.status_code)
                for name, value in [*response.headers.raw, (b"connection", b"close")]:
                    self.send_header(name.decode(), value.decode("latin-1"))
                self.end_headers()
                self.wfile.write(response.content)

            do_GET = do_PUT = do_PATCH = do_POST = do_DELETE = serve  # noqa: N815

        with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
            threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
            try:
                yield Handle(self, f"http://127.0.0.1:{server.server_port}")
            finally:
                server.shutdown()


def equal(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r}, got {actual!r}"


@contextmanager
def fails(kind: str) -> Iterator[None]:
    try:
        yield
    except CallError as error:
        assert error.kind == kind, f"expected an error of the kind {kind}, got {error}"  # noqa: PT017
    else:
        raise AssertionError(f"expected an error of the kind {kind}, but the call succeeded")
