"""The order of a batch's operations, and responses that are full."""

import json
import math

import httpx
import pytest
from proxy import problem, proxy

from quorate import (
    JSON,
    Delete,
    ErrorReason,
    Get,
    Increment,
    NotAppliedError,
    Patch,
    Put,
    ReadResult,
    RequestError,
    UnknownOutcomeError,
    WriteResult,
)

OK = {"siblings": [], "context": "c"}
HOUR_MS = 3_600_000
PUT = Put("a", 1, blind=True)
DELETE = Delete(b"a", blind=True)


def failed(code, outcome="not_applied", **fields):
    return {"error": {"code": code, "outcome": outcome, "detail": "from a test", **fields}}


FULL = failed("overloaded", reason="batch_full", retry_after_ms=HOUR_MS)


def ops(request):
    return json.loads(request.body)["ops"]


def kinds(requests):
    return [" ".join(op["op"] for op in ops(request)) for request in requests]


def node(*replies):
    """Returns a server that sends these responses, or lists of leading results, in turn. All else succeeds."""
    script = iter(replies)

    def respond(request):
        reply = next(script, [])
        if not isinstance(reply, list):
            return reply
        return httpx.Response(200, json={"results": reply + [OK] * (len(ops(request)) - len(reply))})

    return proxy(respond)


@pytest.mark.parametrize("name", ["plain", "atomic", "cached"])
def test_operations_on_one_key_keep_their_order(cluster, connect, key, name):
    bucket = connect(cluster.endpoints, name, **({"r": 1, "w": 1} if name == "plain" else {}))
    results = bucket.batch([Put(key, 1), Put(key, 2), Get(key), Delete(key), Get(key)])
    assert not any(isinstance(result, RequestError) for result in results)
    assert (results[2].values, results[4].values) == ([2], [])


def test_a_get_sees_all_earlier_increments(cluster, connect, key):
    with proxy(lambda request: request.forward(cluster.endpoints[0])) as (url, requests):
        results = connect(url, "counters", r=1, w=1).batch([Increment(key)] * 30 + [Get(key)] * 30)
    assert {result.value for result in results[30:]} == {30}
    assert sum(request.method == "GET" for request in requests) <= 4


def test_only_gets_and_plain_increments_share_a_round(connect):
    increments = [Increment("a"), Increment("a"), Increment("a", if_match="e"), Increment("a"), Increment("a", ttl=1)]
    with node([{"floor": "f"}]) as (url, requests):
        connect(url, "b").batch([PUT, Get("a"), Get("a"), *increments, Get("b")])
    assert kinds(requests) == ["put get", "get get", "patch patch", "patch", "patch", "patch"]
    assert ops(requests[1])[0]["floor"] == "f"
    assert len({op["idempotency_key"] for request in requests for op in ops(request) if op["op"] != "get"}) == 6


def test_a_rate_limited_operation_is_retried_before_the_next_round(connect):
    with node([failed("rate_limited", retry_after_ms=1)]) as (url, requests):
        connect(url, "b").batch([PUT, DELETE])
    assert kinds(requests) == ["put", "put", "delete"]


def test_an_unknown_outcome_stops_the_operations_on_its_key(connect):
    repeat = Delete("a", idempotency_key="1", repeat=True)
    with node([failed("write_timeout", "unknown")]) as (url, requests):
        results = connect(url, "b", max_attempts=1).batch([PUT, DELETE, Get("a"), repeat, Increment("b"), Get("b")])
    assert kinds(requests) == ["put patch", "get"]
    assert list(map(type, results[:4])) == [UnknownOutcomeError, NotAppliedError, NotAppliedError, UnknownOutcomeError]


def test_a_failed_round_keeps_the_other_results(connect):
    with node([], problem(403, "forbidden", "not_applied")) as (url, _):
        results = connect(url, "b").batch([PUT, DELETE, Get("a")])
    assert list(map(type, results)) == [WriteResult, NotAppliedError, ReadResult]


def test_an_invalid_operation_stops_all_rounds(connect):
    with node() as (url, requests), pytest.raises(ValueError, match="JSON"):
        connect(url, "b").batch([PUT] * 101 + [Patch("a", set={"n": math.nan}, blind=True)])
    assert not requests


def test_the_rest_of_a_full_response_is_sent_at_once(connect):
    limited = failed("rate_limited", retry_after_ms=HOUR_MS)
    with node([limited, OK, FULL, FULL], [OK, FULL], [], [], [FULL]) as (url, requests):
        bucket = connect(url, "b", max_attempts=1)
        results = bucket.batch([Get("d"), Get("c"), Get("b"), Increment("a"), DELETE])
        assert kinds(requests) == ["get get get patch", "get patch", "patch", "delete"]
        assert list(map(type, results)) == [NotAppliedError, *[ReadResult] * 3, WriteResult]
        # A node that makes no progress cannot keep the client in a loop.
        assert bucket.batch([Get("a")])[0].reason is ErrorReason.BATCH_FULL


def test_patches_that_fill_several_responses_apply_once(client, key):
    bucket = client.bucket("maps", JSON)
    keys = [f"{key}/{n}" for n in range(24)]
    bucket.batch(Patch(name, set={"text": "x" * 600_000}) for name in keys)
    assert [result.value["n"] for result in bucket.batch(Patch(name, increment={"n": 1}) for name in keys)] == [1] * 24
