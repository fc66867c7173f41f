"""An HTTP server on loopback that a test puts in front of a node, or in its place."""

import threading
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
from cluster import until


@dataclass
class Seen:
    method: str
    path: str
    headers: httpx.Headers
    body: bytes

    def forward(self, endpoint):
        """Passes the request on. A node that is short of CPU time may refuse it at first."""

        def attempt():
            url, options = endpoint + self.path, {"timeout": 60, "trust_env": False, "verify": False}
            response = httpx.request(self.method, url, headers=self.headers, content=self.body, **options)
            return response.status_code != 503 and response

        return until(attempt)


def problem(status, code, outcome, headers=None):
    return httpx.Response(status, headers=headers, json={"code": code, "detail": "from a test", "outcome": outcome})


@contextmanager
def proxy(respond, headers=(("quorate-proxy", "no-repeats"),)):
    """Yields the URL and a list of the requests. If `respond(request)` returns `None`, the connection is closed.

    `headers` are added to each response.
    """
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def handle(self):
            with suppress(ConnectionError):  # The client may have given up.
                super().handle()

        def serve(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            request = Seen(self.command, self.path, httpx.Headers(self.headers.items()), body)
            requests.append(request)
            if (response := respond(request)) is not None:
                self.send_response_only(response.status_code)
                for name, value in [*response.headers.items(), *headers, ("connection", "close")]:
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.content)

        do_GET = do_PUT = do_PATCH = do_POST = do_DELETE = serve  # noqa: N815

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
