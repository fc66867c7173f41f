"""Allowances for a reverse proxy between the client and a node.

A proxy may send a write again when the reply is lost, and need not show itself in a header. A node that cannot serve
the repeat refuses it without looking for the first copy. Such a refusal therefore proves nothing, unless the response
shows that the request was sent once.
"""

from dataclasses import replace

from ._errors import ErrorCode, Failure
from ._http import Response


def _is_sent_once(response: Response) -> bool:
    own = response.headers.get("quorate-address", "").lower().replace(" ", "").split(",")
    return response.endpoint.address in own or response.headers.get("quorate-proxy") == "no-repeats"


def mark_if_unproven(failure: Failure, status: int, response: Response) -> Failure:
    """Marks a failure that may be the answer to a proxy's repeat. In a batch, `status` is that of the operation."""
    lacks_service = status >= 500 or status in (408, 429) or failure.code is ErrorCode.IDEMPOTENCY_IN_FLIGHT
    return replace(failure, is_unproven=True) if lacks_service and not _is_sent_once(response) else failure


def advice(status: int) -> str:
    """Returns the likely remedy for an error response that is not a node's."""
    if status == 413:
        return "a proxy limits the size of requests, so raise that limit (client_max_body_size in nginx)"
    if status in (502, 503, 504):
        return "a proxy got no reply from a node; check the nodes, and the proxy's upstreams and timeouts"
    return "check that the endpoint is a node's client port"
