"""Single keys, sessions and batches."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import httpx
import pytest
from cluster import until
from proxy import proxy

from quorate import (
    JSON,
    TEXT,
    Client,
    ConditionFailedError,
    Delete,
    ErrorCode,
    ErrorReason,
    Get,
    Increment,
    NotAppliedError,
    Put,
    SiblingsError,
    WriteResult,
)


def test_bytes_text_and_json_round_trip(client, key):
    raw = client.bucket("plain")
    for bucket, value in [
        (raw, bytes(range(256))),
        (raw, b""),
        (client.bucket("plain", TEXT), "\ufeff東京"),
        (client.bucket("plain", JSON), {"a": [2**64, None]}),
    ]:
        bucket.put(key, value)
        assert bucket.get(key).values == [value]
    assert raw.get(key).siblings[0].content_type == "application/json"
    raw.delete(key)
    found = raw.get(key)
    assert (found.exists, found.value, found.etag) == (False, None, None)


def test_any_key_works(client, key):
    bucket = client.bucket(key)
    keys = [".", "..", "a/../b", "/", "a b+c%2F?#", "\0", "東京", b"\xff\xfe", "k" * 1024]
    for index, name in enumerate(keys):
        bucket.put(name, bytes([index]), w="all")
    assert [bucket.get(name).value for name in keys] == [bytes([index]) for index in range(len(keys))]
    assert set(bucket.keys(r="quorum")) == set(keys)


@pytest.mark.parametrize("meta", [{f"n{number}": "v" for number in range(100)}, {"Upper": " zoë\r\n"}])
def test_an_update_keeps_metadata_that_does_not_fit_in_headers(client, key, meta):
    bucket = client.bucket("plain", TEXT)
    bucket.batch([Put(key, "a", meta=meta)])
    bucket.update(key, lambda values: values[0] + "b")
    assert [(sibling.value, sibling.meta) for sibling in bucket.get(key).siblings] == [("ab", meta)]


def test_metadata_and_expiry(client, key):
    bucket = client.bucket("plain", TEXT, ttl=timedelta(hours=1))
    bucket.put(key, "v", meta={"author": "zoë 東"}, content_type="text/csv")
    [sibling] = bucket.get(key).siblings
    assert (sibling.meta, sibling.content_type) == ({"author": "zoë 東"}, "text/csv")
    assert timedelta(minutes=50) < sibling.expires_at - datetime.now(UTC) < timedelta(minutes=61)
    bucket.put(key, "v", ttl="never")
    assert bucket.get(key).siblings[0].expires_at is None
    bucket.put(key, "v", ttl=0.05)
    until(lambda: not bucket.get(key).exists)


def test_update_merges_siblings_and_keeps_a_concurrent_write(client, key):
    carts = client.bucket("plain", JSON)
    carts.put(key, ["tea"], blind=True)
    carts.put(key, ["cake"], blind=True)
    with pytest.raises(SiblingsError):
        _ = carts.get(key).value

    def add_milk(siblings):
        carts.put(key, ["jam"], blind=True)
        return sorted({"milk"}.union(*siblings))

    assert carts.update(key, add_milk) == ["cake", "milk", "tea"]
    assert sorted(carts.get(key).values) == [["cake", "milk", "tea"], ["jam"]]


def test_update_runs_again_after_a_conflict_in_a_linearizable_bucket(client, key):
    stock, seen = client.bucket("atomic", JSON, r="one"), []

    def add_one(values):
        if not seen:
            stock.put(key, 10)
        seen.append(values)
        return sum(values) + 1

    assert stock.update(key, add_one) == 11
    assert seen == [[], [10]]


def test_conditions(client, key):
    names = client.bucket("atomic", TEXT)
    first = names.put(key, "ada", if_absent=True)
    with pytest.raises(ConditionFailedError):
        names.put(key, "bob", if_absent=True)
    second = names.put(key, "cleo", if_match=first.etag)
    with pytest.raises(ConditionFailedError):
        names.delete(key, if_match=first.etag)
    assert names.get(key).etag == second.etag
    names.delete(key, if_match="*")
    assert not names.get(key).exists


def test_counters_sets_and_maps(client, key):
    for name in ["atomic", "counters"]:
        assert client.bucket(name).increment(key, 2**63 - 2, w="all") == 2**63 - 2
        assert client.bucket(name).increment(key) == 2**63 - 1
    with pytest.raises(NotAppliedError) as overflow:
        client.bucket("atomic").increment(key)
    assert overflow.value.reason is ErrorReason.OVERFLOW
    sets, maps = client.bucket("sets", JSON), client.bucket("maps", JSON)
    assert sets.patch(key, add={"ada", "bob"}).value == ["ada", "bob"]
    assert sets.patch(key, remove=["bob"]).value == ["ada"]
    assert maps.patch(key, set={"coupon": None}, increment={"tea": 2}).value == {"coupon": None, "tea": 2}
    assert maps.patch(key, clear=True, increment={"jam": 1}).value == {"jam": 1}


def test_a_session_sends_the_last_floor_and_the_levels(cluster, key):
    floors = []

    def respond(request):
        response = request.forward(cluster.endpoints[0])
        floors.append(response.headers["quorate-floor"])
        return response

    with proxy(respond) as (url, requests), Client(url, timeout=30) as client:
        session = client.bucket("plain", TEXT, r="one", w=1).session()
        session.put(key, "v", blind=True)
        assert session.get(key).value == "v"
    assert [request.headers.get("quorate-floor") for request in requests] == [None, floors[0]]
    assert "w=1" in requests[0].path
    assert "r=one" in requests[1].path


def test_a_session_reads_more_concurrent_writes_than_a_request_has_floors(cluster, key):
    writers, applied = 20, []

    def respond(request):
        response = request.forward(cluster.endpoints[0])
        if request.method == "PUT" and response.is_success:
            applied.append(request)
            until(lambda: len(applied) >= writers)
        return response

    with proxy(respond) as (url, requests), Client(url, timeout=30) as client, ThreadPoolExecutor(writers) as pool:
        session = client.bucket("plain", JSON, r="one", w="one").session()
        list(pool.map(lambda number: session.put(key, number, blind=True), range(writers)))
        assert set(session.get(key).values) == set(range(writers))
        session.get(key)
    assert requests[-1].headers["quorate-floor"].count(",") == 0


def test_a_batch_of_any_size_replaces_values(client, key):
    bucket = client.bucket(key, JSON)
    bucket.put("0", "old")
    assert all(isinstance(result, WriteResult) for result in bucket.batch(Put(str(n), n) for n in range(105)))
    assert [result.value for result in bucket.batch(Get(str(n)) for n in range(105))] == list(range(105))
    large = client.bucket("atomic").batch(Put(f"{key}/{n}", bytes(900_000)) for n in range(4))
    assert [type(result) for result in large] == [WriteResult] * 4


def test_a_batch_returns_the_error_of_each_operation(client, key):
    bucket = client.bucket("atomic", JSON)
    bucket.put(key, 1)
    taken, added, _ = bucket.batch([Put(key, 2, if_absent=True), Increment(f"{key}/n", 5), Delete(f"{key}/none")])
    assert isinstance(taken, ConditionFailedError)
    assert added.value == 5


@pytest.mark.parametrize(
    ("call", "cause"),
    [
        (lambda client: Client("127.0.0.1:7400"), "expected a URL"),
        (lambda client: Client([]), "at least one endpoint"),
        (lambda client: Client("http://127.0.0.1:1", token="a\nb"), "printable ASCII"),
        (lambda client: client.bucket("a/b"), "invalid bucket name"),
        (lambda client: client.bucket("b").get(""), "1 to 1024 bytes"),
        (lambda client: client.bucket("b").get(7), "str or bytes"),
        (lambda client: client.bucket("b").put("k", "text"), "TEXT or JSON"),
        (lambda client: client.bucket("b").put("k", b"", ww="all"), "unknown option 'ww'"),
        (lambda client: client.bucket("b").put("k", b"", if_match=None), "if_absent"),
        (lambda client: client.bucket("b").put("k", b"", ttl=0), "ttl must be"),
        (lambda client: client.bucket("b").put("k", b"", content_type="x\r\ny"), "control characters"),
        (lambda client: client.bucket("b").put("k", b"", w=1, idempotency_key="1"), "needs a context"),
        (lambda client: client.bucket("b").patch("k", add="ada"), "not one string"),
        (lambda client: client.bucket("b").increment("k", None), "must be an int, got None"),
        (lambda client: client.bucket("b").increment("k", float("nan")), "must be an int, got nan"),
        (lambda client: client.bucket("b").patch("k", increment={"a": None}), "must be an int, got None"),
        (lambda client: client.bucket("b").batch([Increment("k", None)]), "must be an int, got None"),
        (lambda client: client.bucket("b").transact([Increment("k", None)]), "must be an int, got None"),
        (lambda client: client.bucket("b").transact([Put("k", b"", if_absent=True)]), "'if_absent'"),
    ],
)
def test_bad_input_names_its_cause(client, call, cause):
    with pytest.raises((TypeError, ValueError), match=cause):
        call(client)


def test_a_refused_request_has_the_nodes_code_and_detail(client):
    with pytest.raises(NotAppliedError, match="most") as refused:
        client.bucket("plain").get("k", r="most")
    assert refused.value.code is ErrorCode.BAD_PARAMETER
    assert refused.value.request_id


def test_error_codes_are_those_of_the_server(cluster):
    api = httpx.get(f"{cluster.endpoints[0]}/v1/openapi.json", trust_env=False, timeout=30).json()
    codes = {code["const"] for code in api["components"]["schemas"]["Code"]["oneOf"]}
    assert set(ErrorCode) - codes == {ErrorCode.UNREACHABLE, ErrorCode.UNEXPECTED}
    administration = {"paused", "precondition_required"}
    assert codes - set(ErrorCode) == administration | {"not_found", "siblings"}


def test_get_and_touch_names_the_key_with_and_without_a_value(client, key):
    bucket = client.bucket("plain")
    assert bucket.get_and_touch(key, ttl=60).key == key
    bucket.put(key, b"v")
    entry = bucket.get_and_touch(key, ttl=60)
    assert (entry.key, entry.value) == (key, b"v")
