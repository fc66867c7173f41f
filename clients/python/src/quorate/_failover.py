"""Retries and failover.

Every write has an idempotency key, so any transient failure is retried. Attempts never overlap, because two nodes that
coordinate one write at once could each create a version. While other nodes are untried, an attempt gets half of the
remaining time, which leaves the rest for them if its node is frozen.

After an attempt that may have been applied, a write carries its age, so that a key which has forgotten that attempt
does not apply it again.

A rate limit applies to the whole cluster, so a request that exceeds one waits and stays with its node. That
costs time, but no attempt.
"""

import math
import os
import re
import ssl
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import TypedDict, TypeVar

from ._errors import LACKS_REPLICAS, Doubt, ErrorCode, Failure
from ._http import Endpoint, Exchange, NoResponse, Response, encode_request
from ._moment import Moment
from ._operations import Duration, checked
from ._plan import Plan, Reply, Sleep, backoff
from ._problems import CacheProblem
from ._proxy import mark_if_unproven
from ._trace import InjectTrace, trace_headers
from ._wire import Request, decode_failure, format_duration, seconds

R = TypeVar("R")

_MAX_NODE_TIMEOUT = 30
# Extra time to wait for a response beyond the timeout sent to the node.
_GRACE = 0.25
# An attempt of a read that the caller can do without gets a fifth of the timeout, but at least this long.
_MIN_OPTIONAL_WAIT = 1


class NearCacheOptions(TypedDict):
    max_bytes: int
    max_staleness: Duration


class ClientOptions(TypedDict, total=False):
    token: str
    ca_file: str | os.PathLike[str]
    timeout: Duration
    max_attempts: int
    near_cache: NearCacheOptions
    inject_trace: InjectTrace
    """Adds `traceparent` and `tracestate` to a dict before each request, like OpenTelemetry's `propagate.inject`."""
    on_cache_problem: Callable[[CacheProblem], None]
    """Gets each failure that `get_or_load` works around, instead of the logger `quorate`. It must not block."""


class Nodes:
    """A client's endpoints and retry policy."""

    def __init__(self, endpoints: str | Iterable[str], options: ClientOptions) -> None:
        given = checked(options, ClientOptions)
        texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self.endpoints = list({endpoint.url: endpoint for endpoint in map(Endpoint.parse, texts)}.values())
        if not self.endpoints:
            raise ValueError("a client needs at least one endpoint")
        self._preferred = 0
        self.timeout = seconds("timeout", given.get("timeout", 5))
        self.max_attempts = given.get("max_attempts", max(8, len(self.endpoints)))
        if self.max_attempts < 1:
            raise ValueError(f"max_attempts must be at least 1, got {self.max_attempts}")
        self._inject_trace = given.get("inject_trace")
        if self._inject_trace is not None and not callable(self._inject_trace):
            raise TypeError(f"inject_trace must be a function that takes a dict, got {self._inject_trace!r}")
        # Loading the system's CAs takes milliseconds. The file is read once, because a worker may lose access to it.
        has_tls = "ca_file" in given or any(endpoint.is_tls for endpoint in self.endpoints)
        self.tls = ssl.create_default_context(cafile=given.get("ca_file")) if has_tls else None
        self._headers = {"accept": "application/vnd.quorate.object+json, application/json"}
        if "token" in given:
            if not re.fullmatch(r"[!-~]+", given["token"].strip()):
                raise ValueError("the token must be printable ASCII without spaces")
            self._headers["authorization"] = f"Bearer {given['token'].strip()}"

    def call(self, request: Request, decode: Callable[[Response], R], timeout: Duration | None) -> Plan[R]:
        """Sends a request until it succeeds, fails permanently or runs out of time or attempts."""
        return (yield from self.call_with_doubt(request, decode, timeout))[0]

    def call_with_doubt(
        self, request: Request, decode: Callable[[Response], R], timeout: Duration | None
    ) -> Plan[tuple[R, Doubt, int]]:
        """Like `call`, but also returns the doubt that earlier attempts have left, and which node replied."""
        if request.writes and request.idempotency_key is None:
            request = replace(request, idempotency_key=os.urandom(16).hex())
        if trace := trace_headers(self._inject_trace):
            request = replace(request, headers=request.headers | trace)
        deadline = time.monotonic() + (self.timeout if timeout is None else seconds("timeout", timeout))
        first_attempt_at = request.first_attempt_at or time.time()
        began = time.monotonic() - max(time.time() - first_attempt_at, 0)
        count, node = len(self.endpoints), self._preferred
        ready_at = {(node + offset) % count: 0.0 for offset in range(count)}
        attempts, rate_limited, doubt = 0, 0, Doubt.NONE
        reported: Failure | None = None
        while True:
            attempts += 1
            started = time.monotonic()
            can_fail_over = attempts < count and attempts < self.max_attempts
            limit = max(deadline - started, 0.001) / (2 if can_fail_over else 1)
            if request.is_optional:
                limit = min(limit, max((deadline - began) / 5, _MIN_OPTIONAL_WAIT))
            is_retry = doubt is Doubt.ATTEMPT or request.first_attempt_at
            first_attempt = Moment(began, first_attempt_at) if is_retry else None
            reply = yield self._exchange(self.endpoints[node], request, started, limit, first_attempt)
            if isinstance(reply, Response) and (200 <= reply.status < 300 or (request.wait and reply.status == 304)):
                try:
                    return decode(reply), doubt, node
                except (ValueError, LookupError, TypeError, AttributeError) as error:
                    detail = f"{self.endpoints[node].url} sent a malformed response ({error!r}); is it a Quorate node?"
                    failure = Failure(ErrorCode.UNEXPECTED, detail, may_apply=True)
            else:
                failure = self._failure(node, reply)
            if request.writes:
                doubt = failure.doubt_after(doubt)

            # An endpoint that is down says less than a serving node's answer, of which it is often the cause.
            no_answer = (ErrorCode.UNREACHABLE, ErrorCode.NOT_SERVING)
            if reported is None or failure.code is not ErrorCode.UNREACHABLE or reported.code in no_answer:
                reported = failure

            now = time.monotonic()
            deadline += min(request.wait, now - started)
            if failure.code is ErrorCode.RATE_LIMITED:
                ready_at[node] = now + failure.retry_after + backoff(rate_limited)
                rate_limited += 1
                if self.max_attempts > 1:
                    attempts -= 1
            else:
                if failure.is_transient:
                    self.leave(node)
                ready_at[node] = now + failure.retry_after + backoff(attempts // count)
                if isinstance(reply, NoResponse) and isinstance(reply.cause, TimeoutError) and count > 1:
                    ready_at[node] = (now + deadline) / 2  # The node may be frozen, so retry the others first.
                node = min(ready_at, key=ready_at.__getitem__)
            limit_of_attempts = count if request.is_optional and failure.code in LACKS_REPLICAS else self.max_attempts
            is_last = attempts >= min(limit_of_attempts, self.max_attempts)
            if not failure.is_transient or is_last or max(now, ready_at[node]) >= deadline:
                raise reported.error(
                    may_apply=doubt is not Doubt.NONE,
                    idempotency_key=request.idempotency_key,
                    context=request.headers.get("quorate-context"),
                    first_attempt_at=first_attempt_at,
                )
            if ready_at[node] > now:
                yield Sleep(ready_at[node] - now)

    def leave(self, node: int) -> None:
        """Starts later requests at the next node, unless they already start elsewhere."""
        if self._preferred == node:
            self._preferred = (node + 1) % len(self.endpoints)

    def _exchange(
        self, endpoint: Endpoint, request: Request, started: float, limit: float, first_attempt: Moment | None
    ) -> Exchange:
        node_limit = min(limit, _MAX_NODE_TIMEOUT)
        wait_and_grace = request.wait + min(_GRACE, node_limit / 4)

        def encode() -> bytes:
            query = dict(request.query)
            if request.takes_timeout:
                query["timeout"] = format_duration(min(started + limit - time.monotonic(), _MAX_NODE_TIMEOUT))
            if request.wait:
                query["wait"] = format_duration(request.wait)
            if request.explain:
                query["explain"] = 1

            headers = self._headers | request.headers
            if request.idempotency_key is not None:
                headers["idempotency-key"] = request.idempotency_key
            if first_attempt is not None:
                headers["quorate-retry-age"] = str(math.ceil(first_attempt.elapsed() * 1000))
            return encode_request(endpoint, request.method, request.path, query, headers, request.body)

        # A large value on a slow link can take longer than a node may.
        deadline = started + limit + wait_and_grace
        return Exchange(endpoint, encode, started + node_limit, deadline, node_limit + wait_and_grace, request.wait > 0)

    def _failure(self, node: int, reply: Reply) -> Failure:
        if isinstance(reply, Response):
            return mark_if_unproven(decode_failure(reply), reply.status, reply)
        assert reply is not None
        detail = f"no response from {self.endpoints[node].url}: {reply.cause!r}"
        return Failure(ErrorCode.UNREACHABLE, detail, reply.was_sent)
