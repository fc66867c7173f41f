"""Trace headers."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import httpx
import pytest
from cluster import until
from proxy import problem, proxy

from quorate import AsyncClient, Client

span = ContextVar("span")
WRITTEN = httpx.Response(204, headers={"quorate-floor": "f"})
NEAR = {"max_bytes": 1 << 20, "max_staleness": 3600}


def parent(number):
    return f"00-{number:032x}-{1:016x}-01"


def inject(carrier):
    carrier["traceparent"] = span.get(parent(99))


def test_a_node_continues_the_trace(cluster, key):
    with Client(cluster.endpoints, timeout=30, inject_trace=inject) as client:
        assert client.bucket("plain").get(key, explain=True).explain.trace == f"{99:032x}"


@pytest.mark.parametrize("is_async", [False, True])
def test_every_attempt_has_its_callers_trace(is_async):
    def respond(request):
        is_first = [other.body for other in requests].count(request.body) == 1
        return problem(503, "overloaded", "not_applied") if is_first else WRITTEN

    def put(client, number):
        span.set(parent(number))
        return client.bucket("b").put("k", parent(number).encode(), blind=True)

    async def put_in_tasks(url):
        async def put_in_task(number):
            await put(client, number)

        async with AsyncClient(url, timeout=30, inject_trace=inject) as client:
            await asyncio.gather(*map(put_in_task, range(1, 5)))

    with proxy(respond) as (url, requests):
        if is_async:
            asyncio.run(put_in_tasks(url))
        else:
            with Client(url, timeout=30, inject_trace=inject) as client, ThreadPoolExecutor(4) as pool:
                list(pool.map(put, [client] * 4, range(1, 5)))
    assert len(requests) == 8
    assert all(request.headers["traceparent"] == request.body.decode() for request in requests)


def background_kind(request):
    if "/invalidations" in request.path:
        return "poll"
    if request.headers.get("quorate-lease", "").startswith("renew"):
        return "lease"
    return "lock" if request.method == "PUT" and "if-match" in request.headers else None


@pytest.mark.parametrize("is_async", [False, True])
def test_background_requests_join_no_trace(cluster, key, is_async):
    def wait_for(kind):
        until(lambda: kind in map(background_kind, requests))
        return b""

    async def use_async(url):
        async with AsyncClient(url, timeout=30, inject_trace=inject, near_cache=NEAR) as client:
            await client.bucket("cached").get_or_load(key, lambda: asyncio.to_thread(wait_for, "lease"))
            async with client.bucket("atomic").lock(key, ttl=15):
                await asyncio.to_thread(wait_for, "lock")

    with proxy(lambda request: request.forward(cluster.endpoints[0])) as (url, requests):
        if is_async:
            asyncio.run(use_async(url))
        else:
            with Client(url, timeout=30, inject_trace=inject, near_cache=NEAR) as client:
                client.bucket("cached").get_or_load(key, lambda: wait_for("lease"))
                with client.bucket("atomic").lock(key, ttl=15):
                    wait_for("lock")
    traced = {(background_kind(request), "traceparent" in request.headers) for request in requests}
    assert traced == {(None, True), ("poll", False), ("lease", False), ("lock", False)}


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ({}, {}),
        ({"Traceparent": parent(1), "tracestate": "a=1, b=2"}, {"traceparent": parent(1), "tracestate": "a=1, b=2"}),
        ({"traceparent": parent(1), "baggage": "a=1", "authorization": "x"}, {"traceparent": parent(1)}),
        ({"traceparent": parent(1), "tracestate": "a=1\r\nbaggage: b"}, {"traceparent": parent(1)}),
        ({"traceparent": parent(1), "tracestate": "a=" + "1" * 511}, {"traceparent": parent(1)}),
        ({"traceparent": f"{parent(1)}\n", "tracestate": "a=1"}, {}),
        ({"traceparent": None}, {}),
    ],
)
def test_only_valid_trace_headers_are_sent(given, sent):
    with proxy(lambda _: WRITTEN) as (url, requests):
        with Client(url, timeout=30, inject_trace=lambda carrier: carrier.update(given)) as client:
            client.bucket("b").put("k", b"", blind=True)
        names = ("traceparent", "tracestate", "baggage", "authorization")
        assert {name: value for name, value in requests[0].headers.items() if name in names} == sent


def test_the_option_must_be_a_function():
    with pytest.raises(TypeError, match="inject_trace must be a function"):
        Client("http://127.0.0.1:7400", inject_trace={"traceparent": parent(1)})
