"""Allowances for a reverse proxy between the client and a node."""

import httpx


def may_hide_write(method: str, response: httpx.Response) -> bool:
    """Returns whether a refusal may be the answer to a proxy's repeat of a write that another node has applied.

    A proxy may send a PUT or DELETE again when the reply is lost. A node that is unavailable refuses the repeat without
    looking for the first attempt. Nodes send neither `Server` nor `Via`.
    """
    headers, status = response.headers, response.status_code
    may_repeat = ("server" in headers or "via" in headers) and headers.get("quorate-proxy") != "no-repeats"
    return may_repeat and method in ("PUT", "DELETE") and (status >= 500 or status == 429)


def advice(status: int) -> str:
    """Returns the likely remedy for an error response that is not a node's."""
    if status == 413:
        return "a proxy limits the size of requests, so raise that limit (client_max_body_size in nginx)"
    if status in (502, 503, 504):
        return "a proxy got no reply from a node; check the nodes, and the proxy's upstreams and timeouts"
    return "check that the endpoint is a node's client port"
