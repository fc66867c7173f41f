"""Retries, failover and the outcomes of errors."""

import json
import socket
import time

import httpx
import pytest
from proxy import problem, proxy

from quorate import (
    JSON,
    Client,
    ConditionFailedError,
    ErrorCode,
    ErrorReason,
    Get,
    Increment,
    NotAppliedError,
    Put,
    UnknownOutcomeError,
)


def losing_responses(cluster):
    """Returns a proxy that passes requests on, and drops the responses to writes."""

    def respond(request):
        response = request.forward(cluster.endpoints[0])
        return response if request.method == "GET" else None

    return proxy(respond)


def increment_in_batch(bucket, key, **options):
    [result] = bucket.batch([Increment(key, **options)])
    if isinstance(result, Exception):
        raise result


INCREMENTS = [
    lambda bucket, key, **options: bucket.increment(key, **options),
    increment_in_batch,
    lambda bucket, key, **options: bucket.transact([Increment(key)], **options),
]


@pytest.mark.parametrize("increment", INCREMENTS[:2])
def test_a_retry_after_many_other_increments_does_not_count_twice(cluster, client, key, increment):
    counters = client.bucket("counters", JSON)

    def respond(request):
        response = request.forward(cluster.endpoints[0])
        if request.method == "GET" or "quorate-retry-age" in request.headers:
            return response
        for _ in range(300):
            counters.increment(key)
        return None

    with (
        proxy(respond) as (url, requests),
        Client(url, timeout=300) as lossy,
        pytest.raises(UnknownOutcomeError) as unknown,
    ):
        increment(lossy.bucket("counters"), key)
    assert (unknown.value.reason, unknown.value.is_transient) == (ErrorReason.RETRY_TOO_OLD, False)
    assert sum(request.method != "GET" for request in requests) == 2
    with pytest.raises(UnknownOutcomeError, match="no longer remembers"):
        increment(counters, key, **unknown.value.retry_options)
    assert counters.get(key).value == 301


@pytest.mark.parametrize("increment", INCREMENTS)
def test_a_repeat_applies_only_if_its_key_can_remember_the_first_call(client, key, increment):
    bucket, options = client.bucket("atomic", JSON), {"idempotency_key": key, "repeat": True}
    long_ago = time.time() - 3600
    with pytest.raises(UnknownOutcomeError) as unknown:
        increment(bucket, key, **options, first_attempt_at=long_ago)
    assert unknown.value.reason is ErrorReason.RETRY_TOO_OLD
    assert unknown.value.retry_options["first_attempt_at"] == long_ago
    increment(bucket, key, **options, first_attempt_at=time.time() - 5)
    assert bucket.get(key).value == 1
    with pytest.raises(ValueError, match="first_attempt_at"):
        increment(bucket, key, **options, first_attempt_at="now")


def test_a_write_has_an_age_only_after_an_attempt_that_may_have_applied():
    refused, unknown = problem(503, "overloaded", "not_applied"), problem(504, "write_timeout", "unknown")
    script = [refused, unknown, refused, refused]
    with (
        proxy(lambda _: script.pop(0)) as (url, requests),
        Client(url, timeout=60, max_attempts=4) as client,
        pytest.raises(UnknownOutcomeError),
    ):
        client.bucket("b").put("k", b"", blind=True)
    assert ["quorate-retry-age" in request.headers for request in requests] == [False, False, True, True]


@pytest.mark.parametrize(
    "increment",
    [
        lambda bucket, key: bucket.increment(key),
        lambda bucket, key: bucket.batch([Increment(key)])[0].value,
        lambda bucket, key: bucket.transact([Increment(key)])[0].value,
    ],
)
def test_a_write_whose_response_is_lost_applies_once(cluster, key, increment):
    with losing_responses(cluster) as (url, requests), Client([url, cluster.endpoints[1]], timeout=60) as client:
        bucket = client.bucket("atomic", JSON)
        assert increment(bucket, key) == 1
        assert bucket.get(key).value == 1
        assert requests


@pytest.mark.parametrize("name", ["plain", "atomic"])
def test_an_unknown_outcome_is_resolved_with_its_retry_options(cluster, client, key, name):
    with losing_responses(cluster) as (url, requests), Client(url, timeout=60, max_attempts=3) as lossy:
        with pytest.raises(UnknownOutcomeError) as unknown:
            lossy.bucket(name).put(key, b"v")
        options = unknown.value.retry_options
        assert [request.headers["idempotency-key"] for request in requests[-3:]] == [options["idempotency_key"]] * 3
    assert client.bucket(name).put(key, b"v", **options).replayed


def test_the_repeat_of_a_put_that_never_arrived_replaces_the_old_value(cluster, client, key):
    def respond(request):
        return request.forward(cluster.endpoints[0]) if request.method == "GET" else None

    bucket = client.bucket("plain")
    bucket.put(key, b"old", w="all")
    with (
        proxy(respond) as (url, requests),
        Client(url, timeout=60, max_attempts=1) as lossy,
        pytest.raises(UnknownOutcomeError) as unknown,
    ):
        lossy.bucket("plain").put(key, b"new")
    assert requests[-1].headers["quorate-attempt"] == "first"
    with Client(cluster.endpoints, timeout=60) as restarted:
        restarted.bucket("plain").put(key, b"new", **unknown.value.retry_options)
    assert bucket.get(key).values == [b"new"]


def test_a_failed_repeat_stays_unknown(cluster):
    options = {"idempotency_key": "1", "repeat": True}
    with Client(cluster.unused_endpoint, max_attempts=1) as client:
        bucket = client.bucket("b")
        with pytest.raises(UnknownOutcomeError) as unknown:
            bucket.put("k", b"", **options)
        assert unknown.value.retry_options == bucket.batch([Put("k", b"", **options)])[0].retry_options == options
        with pytest.raises(UnknownOutcomeError):
            bucket.transact([Increment("k")], **options)
        with pytest.raises(NotAppliedError):
            bucket.increment("k", idempotency_key="1")
        with pytest.raises(ValueError, match="repeat needs"):
            bucket.increment("k", repeat=True)


def test_a_failed_condition_resolves_a_repeated_transaction(client, key):
    with pytest.raises(ConditionFailedError):
        client.bucket("atomic").transact([Increment(key)], {key: True}, idempotency_key=key, repeat=True)


def test_a_put_that_skipped_its_context_read_can_be_repeated(cluster, client, key):
    def respond(request):
        response = request.forward(cluster.endpoints[0])
        return None if request.path.startswith("/v1/kv/") else response

    with (
        proxy(respond) as (url, _),
        Client(url, timeout=60, max_attempts=1) as lossy,
        pytest.raises(UnknownOutcomeError) as unknown,
    ):
        lossy.bucket("plain").put(key, b"v", w="any")
    bucket, options = client.bucket("plain", w="any"), unknown.value.retry_options
    assert bucket.put(key, b"v", **options).context
    assert bucket.batch([Put(key, b"v", **options)])[0].context


def test_a_batch_leaves_a_partitioned_node(cluster, key):
    error = problem(503, "quorum_unavailable", "not_applied").json()
    refusal = httpx.Response(200, json={"results": [{"error": error}]})
    with proxy(lambda _: refusal) as (url, _), Client([url, *cluster.endpoints], timeout=60) as client:
        assert not client.bucket("plain").batch([Get(key)])[0].exists


def test_a_full_batch_response_is_not_a_failed_attempt(cluster, client, key):
    value = bytes(1 << 20)
    client.bucket("plain").put(key, value, w=3)
    with Client(cluster.endpoints, timeout=60, max_attempts=2) as impatient:
        assert all(result.value == value for result in impatient.bucket("plain", r=1).batch([Get(key)] * 25))


def test_a_batch_repeats_only_the_operations_with_transient_errors():
    timeout, refusal = problem(504, "write_timeout", "unknown"), problem(400, "bad_context", "not_applied")
    script = iter([[{"etag": "1"}, {"error": timeout.json()}], [{"error": refusal.json()}]])

    def respond(_):
        return httpx.Response(200, json={"results": next(script)})

    with proxy(respond) as (url, requests), Client(url, timeout=60) as client:
        written, failed = client.bucket("b").batch(Put(key, b"", blind=True) for key in "ab")
    assert (written.etag, type(failed)) == ("1", UnknownOutcomeError)
    first, second = (json.loads(request.body)["ops"] for request in requests)
    assert second == first[1:]


@pytest.mark.parametrize(
    ("responses", "error", "code"),
    [
        ([problem(503, "overloaded", "not_applied")] * 2, NotAppliedError, ErrorCode.OVERLOADED),
        ([problem(400, "bad_context", "not_applied")], NotAppliedError, ErrorCode.BAD_CONTEXT),
        ([problem(412, "precondition_failed", "not_applied")], ConditionFailedError, ErrorCode.PRECONDITION_FAILED),
        ([problem(400, "from_a_newer_release", "not_applied")], NotAppliedError, ErrorCode.UNEXPECTED),
        ([problem(504, "write_timeout", "unknown")] * 2, UnknownOutcomeError, ErrorCode.WRITE_TIMEOUT),
        ([None, problem(503, "overloaded", "not_applied")], UnknownOutcomeError, ErrorCode.OVERLOADED),
        (
            [None, problem(412, "precondition_failed", "not_applied")],
            UnknownOutcomeError,
            ErrorCode.PRECONDITION_FAILED,
        ),
        ([httpx.Response(502, text="Bad Gateway")] * 2, UnknownOutcomeError, ErrorCode.UNREACHABLE),
        ([httpx.Response(404, text="Not Found")], NotAppliedError, ErrorCode.UNEXPECTED),
        ([httpx.Response(200, text="<html>")], UnknownOutcomeError, ErrorCode.UNEXPECTED),
    ],
)
def test_the_error_of_a_write_covers_all_its_attempts(responses, error, code):
    script = iter(responses)
    with proxy(lambda _: next(script)) as (url, requests), Client(url, timeout=60, max_attempts=2) as client:
        with pytest.raises(error) as raised:
            client.bucket("b").put("k", b"", blind=True)
        assert (raised.value.code, len(requests)) == (code, len(responses))


def test_reads_and_unsent_writes_are_not_applied(cluster):
    with proxy(lambda _: None) as (url, _), Client(url, timeout=60, max_attempts=2) as client:
        with pytest.raises(NotAppliedError):
            client.bucket("b").get("k")
        read, write = client.bucket("b").batch([Get("k"), Put("k", b"", blind=True)])
        assert (type(read), type(write)) == (NotAppliedError, UnknownOutcomeError)
    with Client(cluster.unused_endpoint, max_attempts=2) as client, pytest.raises(NotAppliedError, match="no response"):
        client.bucket("b").put("k", b"", blind=True)


def test_retry_after_is_honoured(cluster, key):
    reopens_at = []

    def respond(request):
        reopens_at.append(time.monotonic() + 1)
        if time.monotonic() < reopens_at[0]:
            return problem(503, "overloaded", "not_applied", {"retry-after": "1"})
        return request.forward(cluster.endpoints[0])

    with proxy(respond) as (url, _), Client(url, timeout=30, max_attempts=2) as client:
        assert not client.bucket("plain").get(key).exists


def test_a_retry_after_beyond_the_timeout_ends_the_call():
    busy = problem(503, "overloaded", "not_applied", {"retry-after": "3600"})
    with proxy(lambda _: busy) as (url, requests), Client(url, timeout=60) as client:
        with pytest.raises(NotAppliedError) as raised:
            client.bucket("b").get("k")
        assert (raised.value.retry_after, len(requests)) == (3600, 1)


def test_the_client_leaves_a_frozen_endpoint_and_stays_away(cluster):
    absent = httpx.Response(200, headers={"quorate-floor": "f"}, json={"key_b64": "aw", "context": "c", "siblings": []})
    with socket.create_server(("127.0.0.1", 0)) as frozen, proxy(lambda _: absent) as (url, _):
        with Client([f"http://127.0.0.1:{frozen.getsockname()[1]}", cluster.unused_endpoint, url]) as client:
            assert [client.bucket("b").get("k").context for _ in range(3)] == ["c"] * 3
        frozen.setblocking(False)
        frozen.accept()[0].close()
        with pytest.raises(BlockingIOError):
            frozen.accept()


@pytest.mark.parametrize("increment", INCREMENTS)
@pytest.mark.parametrize(
    ("headers", "error"),
    [
        ({}, UnknownOutcomeError),
        ({"quorate-address": "127.0.0.1:1, node:{port}"}, UnknownOutcomeError),
        ({"quorate-address": "node:1, 127.0.0.1:{port}"}, NotAppliedError),
        ({"quorate-proxy": "no-repeats"}, NotAppliedError),
    ],
)
def test_a_refusal_is_final_only_if_the_request_was_sent_once(headers, error, increment):
    def refuse(request):
        added = {name: value.format(port=httpx.URL(url).port) for name, value in headers.items()}
        refusal = problem(503, "not_serving", "not_applied", added)
        results = [{"status": 503, "error": refusal.json()}]
        return httpx.Response(200, headers=added, json={"results": results}) if "batch" in request.path else refusal

    with (
        proxy(refuse, headers=()) as (url, requests),
        Client(url, max_attempts=2, timeout=60) as client,
        pytest.raises(error) as raised,
    ):
        increment(client.bucket("b"), "k")
    assert ["quorate-retry-age" in request.headers for request in requests] == [False, False]
    assert error is NotAppliedError or "first_attempt_at" in raised.value.retry_options


@pytest.mark.parametrize("increment", INCREMENTS[:2])
def test_a_recorded_rejection_resolves_a_repeat_that_has_its_age(client, key, increment):
    bucket, options = client.bucket("atomic", JSON), {"idempotency_key": key, "repeat": True}
    bucket.put(key, "no number")
    with pytest.raises(UnknownOutcomeError):
        increment(bucket, key, **options)
    with pytest.raises(NotAppliedError) as raised:
        increment(bucket, key, **options, first_attempt_at=time.time())
    assert raised.value.reason is ErrorReason.NOT_AN_INTEGER


def test_a_batch_fits_the_default_size_limit_of_nginx_and_a_refusal_names_it():
    with proxy(lambda _: httpx.Response(413, text="<html>")) as (url, requests), Client(url, timeout=60) as client:
        results = client.bucket("b").batch([Put(str(index), bytes(300_000), blind=True) for index in range(7)])
    assert max(len(request.body) for request in requests) <= 1 << 20
    assert all("client_max_body_size" in str(result) for result in results)


def test_an_endpoint_that_is_down_does_not_hide_missing_replicas():
    with socket.socket() as closed, proxy(lambda _: problem(503, "quorum_unavailable", "not_applied")) as (url, _):
        closed.bind(("127.0.0.1", 0))
        down = f"http://127.0.0.1:{closed.getsockname()[1]}"
        with Client([url, down], max_attempts=2, timeout=60) as client, pytest.raises(NotAppliedError) as raised:
            client.bucket("b").get("k")
    assert raised.value.code is ErrorCode.QUORUM_UNAVAILABLE
