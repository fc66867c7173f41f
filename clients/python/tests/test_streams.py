"""Listings, watches and feeds."""

import httpx
import pytest
from proxy import problem, proxy

from quorate import JSON, TEXT, Client, CursorExpiredError, ErrorReason, IncompleteListingError, NotAppliedError, Put


def test_a_listing_follows_its_cursor(client, key):
    bucket = client.bucket(key, JSON, r="quorum")
    bucket.batch([Put("other", 0), *(Put(f"a+ /{number}", number) for number in range(5))])
    assert list(bucket.keys("a+ /", page_size=2)) == [f"a+ /{number}" for number in range(5)]
    assert [entry.value for entry in bucket.entries(page_size=4)] == [0, 1, 2, 3, 4, 0]


def test_a_listing_decodes_text_and_binary_keys_and_values(client, key):
    values = {"text é": "é\n".encode(), "zeros": bytes(3), b"\xff": b""}
    client.bucket(key).batch([Put(name, value) for name, value in values.items()])
    assert {entry.key: entry.value for entry in client.bucket(key).entries(r="all", page_size=2)} == values


def test_a_delimiter_lists_folders_among_the_keys(client, key):
    bucket = client.bucket(key, JSON, r="quorum")
    bucket.batch([Put(name, 0) for name in ["a", "b/1", "b/x/1", "b0", "gone/1", "é/1", b"\xff/1"]])
    bucket.delete("gone/1")

    names = ["a", "b/", "b0", "é/", b"\xff/"]
    assert list(bucket.keys(delimiter="/")) == names
    assert list(bucket.keys(delimiter="/", reverse=True, page_size=3)) == names[::-1]
    assert list(bucket.keys("b/", delimiter="/")) == ["b/1", "b/x/"]
    assert bucket.count(delimiter="/") == 5

    first = bucket.keys_page(delimiter="/", limit=2)
    assert (first.items, bucket.keys_page(delimiter="/", limit=2, cursor=first.cursor).items) == (names[:2], names[2:4])
    with pytest.raises(TypeError, match="unknown option 'delimiter'"):
        bucket.entries(delimiter="/")
    with pytest.raises(ValueError, match="delimiter is empty"):
        bucket.keys(delimiter="")


def test_a_listing_with_gaps_fails_unless_they_are_allowed():
    page = {"keys": [{"key_b64": "aw", "etag": "1"}], "cursor": None, "gaps": [{"partitions": [3, 17]}]}
    refusal = {"code": "quorum_unavailable", "reason": "incomplete_listing", "detail": "", "outcome": "not_applied"}

    def respond(request):
        is_allowed = "allow_gaps" in request.path
        return httpx.Response(200, json=page) if is_allowed else httpx.Response(503, json=refusal)

    with proxy(respond) as (url, _), Client(url, timeout=1) as client:
        with pytest.raises(IncompleteListingError):
            list(client.bucket("b").keys())
        assert list(client.bucket("b").keys(allow_gaps=True)) == ["k"]


@pytest.mark.parametrize("name", ["plain", "atomic"])
def test_a_watch_yields_each_new_state(client, key, name):
    bucket = client.bucket(name, TEXT, r="one")
    states = bucket.watch(key)
    assert not next(states).exists
    for value in ["light", "dark"]:
        bucket.put(key, value)
        assert next(states).value == value
    bucket.delete(key)
    assert not next(states).exists
    bucket.put(key, "again")
    assert next(states).value == "again"


def test_a_watch_outlasts_an_outage_and_waits_that_end_without_a_change(cluster, client, key):
    bucket, script = client.bucket("plain", TEXT), ["expire", "fail", "fail", "expire"]
    bucket.put(key, "first")

    def respond(request):
        if "wait=" in request.path and not script:
            bucket.put(key, "second")
        elif "wait=" in request.path:
            if script.pop() == "fail":
                return None
            request.path = request.path.replace("wait=5000ms", "wait=1ms")
        return request.forward(cluster.endpoints[0])

    with proxy(respond) as (url, _), Client(url, timeout=30, max_attempts=1) as watcher:
        states = watcher.bucket("plain", TEXT).watch(key)
        assert [next(states).value, next(states).value] == ["first", "second"]


def test_a_feed_resumes_from_its_cursor(client, key):
    bucket, copy = client.bucket("feed", TEXT), {}
    for name in "abc":
        bucket.put(f"{key}/{name}", name)
    for page in bucket.changes(key, page_size=2, follow=False):
        copy |= {change.key[-1]: change.value for change in page.changes}
    assert copy == {"a": "a", "b": "b", "c": "c"}

    pages = bucket.changes(key, cursor=page.cursor)
    next(pages)
    bucket.delete(f"{key}/b")
    deleted = next(change for page in pages for change in page.changes if not change.exists)
    assert deleted.key == f"{key}/b"


def test_feed_errors_are_typed(client):
    with pytest.raises(NotAppliedError) as disabled:
        next(client.bucket("plain").changes())
    assert disabled.value.reason is ErrorReason.CHANGES_DISABLED
    gone = problem(410, "cursor_expired", "not_applied")
    with proxy(lambda _: gone) as (url, _), Client(url, timeout=60) as stale, pytest.raises(CursorExpiredError):
        next(stale.bucket("feed").changes(cursor="old"))


def test_a_range_has_bounds_a_direction_and_contexts(client, key):
    bucket = client.bucket(key, JSON)
    bucket.ensure(group_by="/")
    bucket.batch([Put(f"{room}/{number}", number) for room in "ab" for number in range(5)])
    assert list(bucket.keys("a/", start="a/1", end="a/4", page_size=2)) == ["a/1", "a/2", "a/3"]
    assert list(bucket.keys(start="a/4", end="b/1", reverse=True, r="quorum")) == ["b/0", "a/4"]
    assert list(bucket.keys(end="")) == list(bucket.keys(limit=0)) == []
    newest = list(bucket.entries("a/", reverse=True, limit=3, page_size=2))
    assert [entry.value for entry in newest] == [4, 3, 2]
    bucket.put(newest[0].key, 9, context=newest[0].context)
    assert bucket.get("a/4").values == [9]
    with pytest.raises(NotAppliedError, match="start is the lower bound"):
        list(bucket.keys(start="b", end="a", reverse=True))
