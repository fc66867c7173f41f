"""The errors of rate limits, full buckets and protected buckets."""

import httpx
import pytest
from cluster import until
from proxy import problem, proxy

from quorate import Client, ErrorCode, ErrorReason, NotAppliedError, Put, WriteResult

WRITTEN = httpx.Response(204, headers={"quorate-floor": "f"})
HOUR_MS = 3_600_000


def limited(delay_ms):
    return {"code": "rate_limited", "detail": "from a test", "outcome": "not_applied", "retry_after_ms": delay_ms}


def two_nodes(respond, call):
    """Runs `call` with a bucket, and returns the requests to its first node. The second must get none."""
    with proxy(respond) as (first, requests), proxy(respond) as (second, others):
        with Client([first, second], timeout=60) as client:
            call(client.bucket("b"))
        assert not others
    return requests


def test_a_rate_limited_request_is_retried_on_its_node():
    responses = iter([httpx.Response(429, json=limited(1))] * 3 + [WRITTEN] * 2)
    sent = two_nodes(lambda _: next(responses), lambda bucket: [bucket.put(key, b"", blind=True) for key in "ab"])
    assert len({request.headers["idempotency-key"] for request in sent[:4]}) == 1
    # Each attempt leaves time for the untried node.
    assert all(int(httpx.URL(request.path).params["timeout"].removesuffix("ms")) <= 30_000 for request in sent)


def test_a_rate_limited_request_is_not_retried_before_its_delay():
    def call(bucket):
        for _ in range(2):
            with pytest.raises(NotAppliedError) as refused:
                bucket.put("k", b"", blind=True)
            error = refused.value
            assert (error.code, error.retry_after, error.is_transient) == (ErrorCode.RATE_LIMITED, 3600, True)

    assert len(two_nodes(lambda _: httpx.Response(429, json=limited(HOUR_MS)), call)) == 2


def test_a_batch_retries_rate_limited_operations_on_its_node_after_their_delay():
    pages = iter([[{}, {"error": limited(1)}], [{}], [{"error": limited(HOUR_MS)}], [{}]])

    def call(bucket):
        a, b = Put("a", b"", blind=True), Put("b", b"", blind=True)
        assert [type(result) for result in bucket.batch([a, b])] == [WriteResult] * 2
        assert bucket.batch([a])[0].code is ErrorCode.RATE_LIMITED
        assert isinstance(bucket.batch([a])[0], WriteResult)

    assert len(two_nodes(lambda _: httpx.Response(200, json={"results": next(pages)}), call)) == 4


def test_a_rate_limit_costs_no_attempts():
    pages = [httpx.Response(200, json={"results": [result]}) for result in [{"error": limited(1)}] * 2 + [{}]]
    responses = iter([httpx.Response(429, json=limited(1))] * 2 + [WRITTEN, *pages])
    with proxy(lambda _: next(responses)) as (node, _), Client(node, timeout=60, max_attempts=2) as client:
        assert isinstance(client.bucket("b").put("k", b"", blind=True), WriteResult)
        assert isinstance(client.bucket("b").batch([Put("k", b"", blind=True)])[0], WriteResult)


def test_a_put_at_any_does_not_skip_a_rate_limited_context_read(cluster):
    def respond(request):
        is_settings = request.path.startswith("/v1/buckets/")
        return request.forward(cluster.endpoints[0]) if is_settings else httpx.Response(429, json=limited(HOUR_MS))

    def call(bucket):
        with pytest.raises(NotAppliedError, match="rate_limited"):
            bucket.put("k", b"", w="any")

    assert {request.method for request in two_nodes(respond, call)} == {"GET"}


@pytest.mark.parametrize(("status", "code"), [(507, ErrorCode.BUCKET_FULL), (409, ErrorCode.PROTECTED)])
def test_a_full_or_protected_bucket_is_not_retried(status, code):
    def call(bucket):
        with pytest.raises(NotAppliedError) as refused:
            bucket.put("k", b"", blind=True)
        assert (refused.value.code, refused.value.is_transient) == (code, False)

    assert len(two_nodes(lambda _: problem(status, code, "not_applied"), call)) == 1


def test_a_node_enforces_the_limits(cluster, client, key):
    def refusal(name):
        try:
            impatient.bucket(name).put("k", b"v" * 100)
        except NotAppliedError as error:
            return error.reason and error
        return None

    client.bucket(f"{key}-rate").ensure(max_rate=1, mode="lww", timeout=100)
    client.bucket(f"{key}-size").ensure(max_bytes=1, mode="lww", timeout=100)
    with Client(cluster.endpoints[0], timeout=30, max_attempts=1) as impatient:
        error = until(lambda: refusal(f"{key}-rate"))
        assert (error.code, error.reason) == (ErrorCode.RATE_LIMITED, ErrorReason.RATE_LIMITED)
        assert error.retry_after > 0
        client.bucket(f"{key}-rate").put("k", b"")
        assert until(lambda: refusal(f"{key}-size")).code is ErrorCode.BUCKET_FULL
