"""Secondary indexes, pages, counts, and deletes of a prefix or range."""

import asyncio
import math

import httpx
import pytest
from cluster import until
from proxy import problem, proxy

from quorate import JSON, AsyncClient, Client, IndexNotReadyError, NotAppliedError, Put, UnknownOutcomeError

ODD = 'a b+c&d=%20"é'
TERMS = [[None, None], [None, 0], [False, 0], [ODD, 0], ["open", 1.5], ["open", 2**64 - 2], ["open", 2**64 - 1]]


def replying(*bodies):
    """Returns a server that sends these JSON bodies or responses in turn, and then repeats the last."""
    responses = [httpx.Response(200, json=body) if isinstance(body, dict) else body for body in bodies]
    return proxy(lambda _: responses.pop(0) if len(responses) > 1 else responses[0])


def test_an_index_is_created_queried_and_dropped(client, key):
    def terms(**options):
        return [row.term for row in bucket.query("by-status", **options)]

    bucket = client.bucket(key, JSON)
    bucket.batch(Put(f"k{at}", {"status": status, "id": number}) for at, (status, number) in enumerate(TERMS))
    for _ in range(2):
        assert bucket.ensure_index("by-status", ["/status", "/id"]).ready
    with pytest.raises(NotAppliedError, match="already exists"):
        bucket.ensure_index("by-status", "/status")
    [index] = bucket.indexes()
    assert (index.name, index.fields, index.scope, len(index.members)) == ("by-status", ["/status", "/id"], "bucket", 3)

    assert terms(page_size=2) == TERMS
    assert terms(eq=None) == terms(from_=None) == TERMS[:2]
    assert terms(below=None) == terms(eq="") == []
    assert terms(eq=False) == terms(prefix="k2") == [TERMS[2]]
    assert terms(eq=ODD) == [TERMS[3]]
    assert terms(eq="open", from_=2, below=2**64 - 1) == [TERMS[5]]
    assert terms(eq="open", reverse=True, limit=2, page_size=1) == [TERMS[6], TERMS[5]]
    [row] = bucket.query("by-status", eq=("open", 2**64 - 1), explain=True)
    assert (row.key, row.value["id"], bool(row.explain)) == ("k6", 2**64 - 1, True)
    bucket.delete(row.key, context=row.context)
    assert terms() == TERMS[:6]

    bucket.drop_index("by-status")
    for call in (terms, lambda: bucket.drop_index("by-status")):
        with pytest.raises(NotAppliedError, match="not_known"):
            call()


def test_the_async_client_queries_and_deletes_within_a_group(cluster, key):
    async def main():
        async with AsyncClient(cluster.endpoints, timeout=30, max_attempts=100) as client:
            bucket = client.bucket(key, JSON)
            await bucket.ensure(group_by="/")
            assert (await bucket.ensure_index("by-n", "/n", scope="group")).scope == "group"
            await bucket.batch(Put(f"{group}/{n}", {"n": -n}) for group in "ab" for n in range(3))
            assert await bucket.delete_range("a/2", prefix="a/") == 1
            assert [row.key async for row in bucket.query("by-n", prefix="a/")] == ["a/1", "a/0"]
            assert await bucket.delete_prefix("b/") == 3
            await bucket.drop_index("by-n")
            assert await bucket.indexes() == []

    asyncio.run(main())


def test_a_range_is_deleted_page_by_page_and_leaves_the_near_cache(cluster, key):
    def without_invalidations(request):
        is_poll = "/invalidations" in request.path
        return problem(403, "forbidden", "not_applied") if is_poll else request.forward(cluster.endpoints[0])

    near = {"max_bytes": 1 << 20, "max_staleness": 3600}
    with proxy(without_invalidations) as (url, _), Client(url, timeout=60, near_cache=near) as client:
        bucket = client.bucket(key, w="all")
        bucket.batch(Put(name, b"") for name in ["a", "b", "c", "d", b"\xff1", b"\xff2", b"\xff3"])
        assert bucket.get("b", r="one").exists
        assert bucket.delete_range("b", "d") == 2
        assert not bucket.get("b", r="one").exists
        assert bucket.delete_prefix(b"\xff", page_size=2) == 3
        assert list(bucket.keys()) == ["a", "d"]


def test_empty_pages_end_neither_a_query_nor_a_delete():
    empty = {"keys": [], "gaps": [], "deleted": 0, "cursor": "next"}
    last = {"keys": [{"key": "k", "etag": "e", "term": [1]}], "gaps": [], "deleted": 2, "cursor": None}
    with replying(empty, last, empty, last) as (url, requests), Client(url, timeout=60) as client:
        assert [row.term for row in client.bucket("b").query("i", limit=1)] == [[1]]
        assert client.bucket("b").delete_prefix("k") == 2
    assert [httpx.URL(request.path).params.get("cursor") for request in requests] == [None, "next"] * 2


def test_outcomes_cover_earlier_pages_and_attempts():
    replies = [{"deleted": 1, "cursor": "next"}, problem(403, "forbidden", "not_applied")]
    with replying(*replies) as (url, _), Client(url, timeout=60) as client:
        for error in (UnknownOutcomeError, NotAppliedError):
            with pytest.raises(error):
                client.bucket("b").delete_prefix("k")
    with replying(None, problem(404, "not_known", "not_applied")) as (url, requests), Client(url) as client:
        client.bucket("b").drop_index("i")
    assert len(requests) == 2


def test_ensure_index_waits_until_ready_or_its_timeout():
    building = {"name": "i", "fields": ["/a"], "scope": "bucket", "ready": False, "members": [], "version": 2}
    replies = [{"indexes": []}, building, problem(404, "not_known", "not_applied"), building | {"ready": True}]
    replies += [{"indexes": [building]}, problem(503, "overloaded", "not_applied", {"retry-after": "3600"})]
    with replying(*replies) as (url, requests), Client(url) as client:
        assert client.bucket("b").ensure_index("i", "/a").ready
        with pytest.raises(IndexNotReadyError):
            client.bucket("b").ensure_index("i", "/a")
    assert [request.method for request in requests] == ["GET", "PUT", "GET", "GET", "GET", "GET"]


def test_invalid_arguments_are_not_sent():
    with replying(None) as (url, requests), Client(url) as client:
        bucket = client.bucket("b")
        for call, message in [
            (lambda: bucket.query("i", eq=math.nan), "eq must be finite"),
            (lambda: bucket.query("i", below=math.inf), "below must be finite"),
            (lambda: bucket.query("i", eq=b"open"), "got bytes"),
            (lambda: bucket.query("i", from_=[1]), "got list"),
            (lambda: bucket.query("i", start="a"), "unknown option"),
            (lambda: bucket.query("i", begins_with=None), "begins_with must be a str"),
            (lambda: bucket.query_page("i", limit=0), "positive int"),
            (lambda: bucket.keys_page(limit=None), "positive int"),
            (lambda: bucket.count(allow_gaps=True), "unknown option"),
            (lambda: bucket.query_count("i", reverse=True), "unknown option"),
            (lambda: bucket.ensure_index("i", {"/a", "/b"}), "fields must be"),
            (lambda: bucket.drop_index(".."), "invalid index name"),
            (lambda: bucket.delete_prefix(""), "non-empty prefix"),
            (lambda: bucket.delete_range("a", ""), "1 to 1024 bytes"),
            (bucket.delete_range, "non-empty prefix"),
        ]:
            with pytest.raises((TypeError, ValueError), match=message):
                call()
    assert not requests


@pytest.mark.parametrize("bound", [None, 0, 7, False, []])
def test_a_delete_rejects_a_bound_that_is_no_key(connect, bound):
    with replying({"deleted": 0, "cursor": None}) as (url, requests):
        bucket = connect(url, "b")
        for call in [
            lambda: bucket.delete_range(bound, "z"),
            lambda: bucket.delete_range(start="a", end=bound),
            lambda: bucket.delete_range("a", bound),
            lambda: bucket.delete_range(start=bound, end="z"),
            lambda: bucket.delete_range("a", prefix=bound),
            lambda: bucket.delete_range("a", below=bound),
            lambda: bucket.delete_prefix("a", end=bound),
            lambda: bucket.delete_prefix(bound),
            lambda: bucket.delete(bound),
            lambda: bucket.delete("a", if_match=bound),
        ]:
            with pytest.raises((TypeError, ValueError)):
                call()
    assert not requests


def test_a_delete_can_omit_a_bound(cluster, connect, key):
    bucket = connect(cluster.endpoints, key)
    bucket.batch(Put(name, 0) for name in "abcd")
    assert [bucket.delete_range("", "b"), bucket.delete_range("d"), bucket.delete_range(prefix="c")] == [1, 1, 1]
    assert bucket.keys(r="all") == ["b"]


def test_another_client_continues_from_the_cursor_of_a_page(cluster, connect, key):
    first, second = (connect(endpoint, key, r="quorum") for endpoint in cluster.endpoints[:2])
    first.batch(Put(name, {"n": -at}) for at, name in enumerate("abcde"))
    for bucket in (first, second):
        bucket.ensure_index("i", "/n")
    assert first.query_keys("i", below=-2) == ["e", "d"]

    page = first.query_page("i", limit=3, page_size=2)
    assert [row.value["n"] for row in page.items] == [-4, -3, -2]
    page = second.query_keys_page("i", limit=3, cursor=page.cursor)
    assert (page.items, page.cursor) == (["b", "a"], None)

    page = first.entries_page(end="e", reverse=True, limit=3, cursor=None)
    assert [entry.value["n"] for entry in page.items] == [-3, -2, -1]
    page = second.keys_page(end="e", reverse=True, limit=3, cursor=page.cursor)
    assert (page.items, page.cursor) == (["a"], None)
    with pytest.raises(NotAppliedError, match="cursor"):
        first.query_page("i", limit=1, cursor="nonsense")


def test_pages_and_counts_continue_after_short_responses(connect):
    row = {"key": "k", "etag": "e", "term": [1]}
    parts = [{"keys": [row] * count, "count": count, "gaps": [], "cursor": f"c{count}"} for count in (1, 0, 2)]
    with replying(*parts * 3, {"count": 4, "cursor": None}) as (url, requests):
        bucket = connect(url, "b")
        page = bucket.query_keys_page("i", limit=3)
        assert (page.items, page.cursor) == (["k"] * 3, "c2")
        assert [bucket.query_count("i", limit=3), bucket.count(), bucket.count(limit=0)] == [3, 7, 0]
    sent = [httpx.URL(request.path).params for request in requests]
    assert [query.get("limit") for query in sent] == ["3", "2", "2"] * 2 + [None] * 4
    assert [query.get("cursor") for query in sent] == [None, "c1", "c0"] * 3 + ["c2"]
    assert {query["values"] for query in sent} == {"false"}


def test_arrays_are_queried_and_counted(cluster, connect, key):
    bucket = connect(cluster.endpoints, key, w="all")
    skus = {"a": ["tea", "teapot"], "b": ["jam", ODD], "c": [{}]}
    bucket.batch(Put(name, {"year": 1917, "items": [{"sku": sku} for sku in skus[name]]}) for name in skus)
    assert bucket.ensure_index("i", ["/year", "/items/*/sku"]).version == 2
    for options, keys in [
        ({"through": "tea"}, "bba"),
        ({"begins_with": "tea"}, "aa"),
        ({"begins_with": "tea", "through": "tea"}, "a"),
        ({"begins_with": ODD[:-1]}, "b"),
        ({"begins_with": "", "limit": 3}, "bba"),
        ({"prefix": "a", "limit": 1_000_000}, "aa"),
    ]:
        assert bucket.query_keys("i", eq=1917, **options) == list(keys)
        assert bucket.query_count("i", eq=1917, **options) == len(keys)
    assert [bucket.count(), bucket.count("a"), bucket.count(start="b", end="c"), bucket.count(limit=2)] == [3, 1, 1, 2]
    with pytest.raises(NotAppliedError, match="bad_parameter"):
        bucket.query_count("i", below=1, through=1)

    long = {"year": 1918, "items": [{"sku": sku} for sku in range(1001)]}
    with pytest.raises(NotAppliedError, match="value_too_large"):
        bucket.put("d", long)
    until(lambda: all(member.counted for member in bucket.indexes()[0].members))
    assert all(member.bytes > 0 and member.not_indexed == 1 for member in bucket.indexes()[0].members)

    bucket.drop_index("i")
    bucket.put("d", long)
    with pytest.raises(IndexNotReadyError, match="1,000 array elements"):
        bucket.ensure_index("skus", "/items/*/sku")
