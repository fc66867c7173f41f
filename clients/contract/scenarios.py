"""The promises of docs/guides/client-contract.md, as scenarios for every client."""

import itertools
import time
from dataclasses import replace
from datetime import datetime
from typing import Any

import httpx
from cases import CLIENTS, LIBRARIES, Case, Handle, Request, equal, fails, scenario
from nodes import FAR, NEAR, quorums, until

WITH_CALL_OPTIONS = ("python", "typescript")
"""The libraries whose calls have options of their own. In Rust, a call adjusts its handle."""
LINEARIZABLE = {"mode": "linearizable"}
HOUR = 3600

# Levels

READ_LEVELS = ("one", "local_one", "two", "local_quorum", "quorum", "each_quorum", "all")


def is_seen(r: str, w: str, writer: frozenset[str], reader: frozenset[str]) -> bool:
    """Returns whether a read at `r`, or one at `w`, overlaps every write at `w`."""
    pairs = (itertools.product(quorums(w, writer), quorums(level, reader)) for level in (r, w))
    return any(all(written & read for written, read in pair) for pair in pairs)


def writes_replace_what_either_level_sees(case: Case, r: str, w: str, on: str) -> None:
    levels = {"r": r, "w": w}
    handle, call = levels if on == "handle" else {}, levels if on == "call" else {}

    for writer, reader in [(FAR, NEAR), (NEAR, FAR)]:
        case = replace(case, key=f"{case.key}-")
        first, second = ((case.far if side is FAR else case.near).with_options(**handle) for side in (writer, reader))
        first.put("a", **call)
        second.put("b", **call)
        if not is_seen(r, w, writer, reader):
            assert ["b"] in case.values(), "the second put is lost"
            continue
        equal(case.values(), [["b"]])

        if case.client != "cli":
            first.put("c", **call)
            equal(second.update("d", **call), ["c", "d"])
            equal(case.values(), [["c", "d"]])

        first.put("e", **call)
        second.delete(**call)
        equal(case.values(), [])


for r, w in itertools.product(READ_LEVELS, (*READ_LEVELS, "any")):
    basic = (r, w) in [("all", "one"), ("each_quorum", "local_quorum"), ("one", "quorum")]
    for register in [
        scenario("levels", bucket={"r": r, "w": w}, basic=basic, r=r, w=w, on="bucket"),
        scenario("levels", LIBRARIES, r=r, w=w, on="handle"),
        scenario("levels", (*WITH_CALL_OPTIONS, "cli"), r=r, w=w, on="call"),
    ]:
        register(writes_replace_what_either_level_sees)


@scenario("levels", bucket={"r": "one", "w": "one"})
def a_read_sees_a_write_that_its_level_overlaps(case: Case) -> None:
    case.far.put("a")
    equal(case.near.get(r="all")["values"], [["a"]])


@scenario("levels", bucket={"r": "all", "w": "one"}, handle={}, call={"w": "local_quorum"})
@scenario("levels", LIBRARIES, handle={"r": "all"}, call={"w": "one"})
@scenario("levels", LIBRARIES, handle={"r": "one", "w": "one"}, call={"r": "all"})
@scenario("levels", bucket={"r": "all", "w": "one", "blind_writes": "overwrite"}, handle={}, call={})
def levels_from_different_places_combine(case: Case, handle: dict[str, Any], call: dict[str, Any]) -> None:
    near = case.near.with_options(**handle)
    case.far.put("a", w="one")
    near.put("b", **call)
    equal(case.values(), [["b"]])

    case.far.put("c", w="one")
    near.delete(**call)
    equal(case.values(), [])


@scenario("levels", LIBRARIES, bucket={"r": "all", "w": "one"})
@scenario("levels", LIBRARIES, bucket={"r": "all", "w": "one", "blind_writes": "overwrite"})
@scenario("levels", LIBRARIES, bucket={"r": "each_quorum", "w": "two"})
def a_batch_replaces_what_its_read_level_sees(case: Case) -> None:
    case.far.put("a")
    case.near.batch_put("b")
    equal(case.values(), [["b"]])

    if case.client != "rust":
        case.far.put("c")
        case.near.batch_delete()
        equal(case.values(), [])


@scenario("levels", bucket={"mode": "set", "r": "all", "w": "one"})
@scenario("levels", bucket={"mode": "set", "r": "all", "w": "one", "blind_writes": "reject"})
def a_removal_from_a_set_removes_what_its_read_level_sees(case: Case) -> None:
    url = f"{case.nodes.far}/v1/kv/{case.bucket}/{case.key}"
    case.nodes.http.patch(url, params={"timeout": "20s"}, json={"add": ["a", "b"]}).raise_for_status()
    case.near.remove("a")
    equal(case.values(), [["b"]])


# With the far node cut off, a quorum has all other replicas.
@scenario("levels", bucket={"r": "all"}, cut=True, basic=True)
@scenario("levels", bucket={"r": "all", "blind_writes": "overwrite"}, cut=True)
def without_the_read_level_a_put_goes_ahead_and_a_delete_fails_unless_it_asks_for_less(case: Case) -> None:
    case.near.put("a")
    # A command insists on the level of its -r.
    case.near.put("b", **({} if case.client == "cli" else {"r": "all"}))
    for options in ({}, {"r": "all", "w": "quorum"}):
        with fails("not_applied"):
            case.near.delete(timeout=2, **options)
    equal(case.values("quorum"), [["b"]])

    case.near.delete(w="quorum")
    equal(case.values("quorum"), [])


@scenario("levels", WITH_CALL_OPTIONS, bucket={"r": "all"}, cut=True)
def without_the_read_level_a_handle_or_a_batch_cannot_ask_for_less(case: Case) -> None:
    near = case.near.with_options(w="quorum", timeout=2)
    case.near.batch_put("a")
    for delete in (near.delete, near.batch_delete):
        with fails("not_applied"):
            delete()
    equal(case.values("quorum"), [["a"]])


@scenario("levels", LIBRARIES, bucket={"r": "all"}, cut=True)
def without_the_read_level_an_update_fails(case: Case) -> None:
    with fails("not_applied"):
        case.near.update("a", w="quorum", timeout=2)
    equal(case.values("quorum"), [])


# Expiry and metadata


def attributes(sibling: dict[str, Any]) -> list[Any]:
    return [sibling.get("expires_at"), sibling.get("meta", {}), sibling.get("content_type")]


def lifetime(sibling: dict[str, Any]) -> int:
    """Returns the hours from a value's write to its expiry."""
    written_at, expires_at = (datetime.fromisoformat(sibling[name]) for name in ("written_at", "expires_at"))
    return round((expires_at - written_at).total_seconds() / HOUR)


@scenario("expiry", LIBRARIES, op="update")
@scenario("expiry", LIBRARIES, bucket={"mode": "lww"}, op="update")
@scenario("expiry", LIBRARIES, bucket=LINEARIZABLE, op="update_atomically")
@scenario("expiry", LIBRARIES, bucket=LINEARIZABLE, op="transaction")
def an_update_keeps_expiry_and_metadata(case: Case, op: str) -> None:
    case.seed("a", ttl=HOUR, meta="ada")
    [before] = case.siblings()
    getattr(case.near, op)("b")
    getattr(case.far, op)("c")

    [after] = case.siblings()
    equal(case.values(), [["a", "b", "c"]])
    equal(attributes(after), attributes(before))


@scenario("expiry", ttls=[2 * HOUR, HOUR], latest=0)
@scenario("expiry", ttls=[HOUR, 2 * HOUR], latest=1)
@scenario("expiry", ttls=["never", HOUR], latest=0)
def merged_siblings_keep_the_latest_expiry_and_the_newest_metadata(case: Case, ttls: list[Any], latest: int) -> None:
    case.seed("a", ttl=ttls[0], meta="ada")
    case.seed("b", ttl=ttls[1], meta="bob")
    before = case.siblings()[::-1]
    equal(case.near.update("c"), ["a", "b", "c"])

    [after] = case.siblings()
    equal(attributes(after), [before[latest].get("expires_at"), *attributes(before[1])[1:]])


@scenario("expiry", bucket={"ttl": "3h"}, op="update", siblings=2, handle={})
@scenario("expiry", LIBRARIES, op="update", siblings=1, handle={"ttl": 3 * HOUR})
@scenario("expiry", LIBRARIES, bucket=LINEARIZABLE | {"ttl": "3h"}, op="update_atomically", siblings=1, handle={})
@scenario("expiry", LIBRARIES, bucket=LINEARIZABLE | {"ttl": "3h"}, op="transaction", siblings=1, handle={})
@scenario("expiry", LIBRARIES, bucket=LINEARIZABLE, op="update_atomically", siblings=1, handle={"ttl": 3 * HOUR})
@scenario("expiry", LIBRARIES, bucket=LINEARIZABLE, op="transaction", siblings=1, handle={"ttl": 3 * HOUR})
def the_ttl_of_a_bucket_or_handle_starts_again(case: Case, op: str, siblings: int, handle: dict[str, Any]) -> None:
    for _ in range(siblings):
        case.seed("a", ttl=HOUR, meta="ada")
    getattr(case.near.with_options(**handle), op)("b")

    [after] = case.siblings()
    equal([lifetime(after), after.get("meta")], [3, {"by": "ada é"}])


def an_update_keeps_an_expiry_after_that_of_the_bucket(case: Case, op: str) -> None:
    for ttl in ("never", 5 * HOUR):
        case = replace(case, key=f"{case.key}-")
        # The CLI resolves only a key with siblings.
        for _ in range(2 if case.client == "cli" else 1):
            case.seed("a", ttl=ttl)
        before = case.siblings()[0]
        getattr(case.near, op)("b")
        equal([sibling.get("expires_at") for sibling in case.siblings()], [before.get("expires_at")])


for register in [
    scenario("expiry", bucket={"ttl": "3h"}, basic=True, op="update"),
    scenario("expiry", LIBRARIES, bucket={"ttl": "3h", "sloppy": True}, op="update"),
    scenario("expiry", LIBRARIES, bucket={"ttl": "3h", "mode": "lww"}, op="update"),
    *(
        scenario("expiry", LIBRARIES, bucket=LINEARIZABLE | {"ttl": "3h"}, op=op)
        for op in ("update", "update_atomically", "transaction")
    ),
]:
    register(an_update_keeps_an_expiry_after_that_of_the_bucket)


@scenario("expiry", LIBRARIES, bucket={"role": "cache", "ttl": "3h"}, ttl=HOUR, hours=3)
@scenario("expiry", LIBRARIES, bucket={"role": "cache", "ttl": "3h"}, ttl=5 * HOUR, hours=5)
def an_update_in_a_cache_keeps_the_later_expiry(case: Case, ttl: int, hours: int) -> None:
    case.near.put("a", ttl=ttl)
    case.near.update("b")
    equal(lifetime(case.siblings("one")[0]), hours)


@scenario("expiry", WITH_CALL_OPTIONS, op="update")
@scenario("expiry", WITH_CALL_OPTIONS, bucket=LINEARIZABLE, op="transaction")
def a_call_can_set_expiry_and_metadata(case: Case, op: str) -> None:
    case.seed("a", ttl=HOUR, meta="ada")
    getattr(case.near, op)("b", ttl="never", meta={}, content_type="text/plain")
    equal(list(map(attributes, case.siblings())), [[None, {}, "text/plain"]])


@scenario("expiry", op="put")
@scenario("expiry", LIBRARIES, bucket=LINEARIZABLE, op="recreate")
def a_new_value_keeps_nothing(case: Case, op: str) -> None:
    case.seed("a", ttl=HOUR, meta="ada")
    getattr(case.near, op)("b")
    equal([attributes(sibling)[:2] for sibling in case.siblings()], [[None, {}]])


@scenario("expiry", LIBRARIES, store=None)
@scenario("expiry", LIBRARIES, bucket={"role": "cache", "ttl": "1m", "backing": "store"}, store="store")
def a_value_that_expires_during_an_update_stays_expired(case: Case, store: str | None) -> None:
    # On a busy machine, a short life may end before the read.
    for ttl in (3, 10):
        case = replace(case, key=f"{case.key}-")
        stored = replace(case, bucket=store or case.bucket)
        stored.seed("a", ttl=ttl)
        with case.before_first_put(lambda stored=stored: until(lambda: not stored.values())) as delayed:  # type: ignore[misc]
            if delayed.update("b") == ["a", "b"]:
                break
    equal(stored.values(), [])


@scenario("expiry", LIBRARIES, ttl=HOUR)
@scenario("expiry", LIBRARIES, ttl="never")
@scenario("expiry", LIBRARIES, bucket={"ttl": "3h"}, ttl=HOUR)
@scenario("expiry", LIBRARIES, bucket={"mode": "lww"}, ttl=HOUR)
def an_update_keeps_the_expiry_of_a_touch_after_its_read(case: Case, ttl: Any) -> None:
    def touch() -> None:
        case.request("PATCH", touch="true", ttl=5 * HOUR)

    case.seed("a", ttl=ttl)
    with case.before_first_put(touch) as delayed:
        delayed.update("b")
    equal([case.values(), lifetime(case.siblings()[0])], [[["a", "b"]], 5])


@scenario("expiry", LIBRARIES, bucket={"r": "all", "w": "one"})
def an_update_through_a_lagging_replica_keeps_the_expiry_that_it_read(case: Case) -> None:
    case.seed("a")
    case.far.put("b", ttl=HOUR)
    case.near.update("c")
    equal([case.values(), lifetime(case.siblings()[0])], [[["b", "c"]], 1])


@scenario("levels", LIBRARIES, bucket={"role": "cache"}, exists=True)
@scenario("levels", LIBRARIES, bucket={"role": "cache"}, exists=False)
def an_update_in_a_cache_runs_again_after_a_concurrent_write(case: Case, exists: bool) -> None:
    if exists:
        case.seed("a")
    with case.before_first_put(lambda: case.seed("b")) as delayed:
        equal(delayed.update("c"), ["b", "c"])
    equal(case.values(), [["b", "c"]])


@scenario("expiry", LIBRARIES, bucket={"role": "cache", "ttl": "1m", "backing": "store"})
def an_update_through_a_cache_keeps_the_stored_expiry(case: Case) -> None:
    stored = replace(case, bucket="store")
    stored.seed("a", ttl=HOUR)
    [before] = stored.siblings()
    equal(case.near.update("b"), ["a", "b"])
    equal(stored.siblings()[0].get("expires_at"), before["expires_at"])


@scenario("expiry", basic=True)
@scenario("expiry", bucket={"r": "all", "w": "one"})
@scenario("expiry", bucket={"r": "all", "w": "one", "mode": "lww"})
@scenario("expiry", bucket={"r": "each_quorum", "w": "local_quorum", "blind_writes": "overwrite"})
@scenario("expiry", bucket=LINEARIZABLE)
def a_put_can_keep_the_expiry_or_set_it_only_on_creation(case: Case) -> None:
    case.far.put("a", ttl=HOUR, keep_ttl=True)
    case.near.put("b", ttl=5 * HOUR, keep_ttl=True)
    case.far.put("c", keep_ttl=True)
    equal([case.values(), lifetime(case.siblings()[0])], [[["c"]], 1])


@scenario("expiry", basic=True)
@scenario("expiry", bucket={"r": "all", "w": "one"})
@scenario("expiry", bucket={"r": "all", "w": "one", "mode": "lww"})
@scenario("expiry", bucket=LINEARIZABLE)
def a_touch_changes_only_the_expiry_and_revives_nothing(case: Case) -> None:
    equal(case.near.touch(ttl=HOUR), False)
    case.far.put("a", ttl=HOUR)
    equal(case.near.touch(ttl=3 * HOUR), True)
    equal([case.values(), lifetime(case.siblings()[0])], [[["a"]], 3])
    equal(case.far.touch(ttl="never"), True)
    equal(case.siblings()[0].get("expires_at"), None)

    case.far.delete()
    equal(case.near.touch(ttl=HOUR), False)
    equal(case.values(), [])


@scenario("expiry", bucket={"mode": "counter"})
@scenario("expiry", bucket=LINEARIZABLE)
def an_increment_can_set_the_expiry_only_on_creation(case: Case) -> None:
    equal(case.near.increment(ttl=HOUR, keep_ttl=True), 1)
    [first] = case.siblings()
    case.far.increment(ttl=HOUR, keep_ttl=True)
    equal([case.values(), lifetime(first), case.siblings()[0]["expires_at"]], [[2], 1, first["expires_at"]])


# Round trips


@scenario("round trips", LIBRARIES, basic=True, call={}, count=1)
@scenario("round trips", LIBRARIES, call={"w": "all"}, count=1)
@scenario("round trips", LIBRARIES, bucket={"r": "local_quorum", "w": "local_quorum"}, call={}, count=1)
@scenario("round trips", LIBRARIES, call={"w": "each_quorum"}, count=1)
@scenario("round trips", bucket={"r": "all"}, call={}, count=2)
@scenario("round trips", bucket={"r": "three", "w": "three"}, call={}, count=2)
@scenario("round trips", bucket={"sloppy": True}, call={}, count=2)
@scenario("round trips", bucket={"blind_writes": "reject"}, call={}, count=2)
def a_put_or_delete_is_one_request_if_its_level_overlaps_itself(case: Case, call: dict[str, Any], count: int) -> None:
    def record(request: Request) -> httpx.Response:
        # A retry of a request that a busy node has refused does not count.
        response = request.send()
        if not request.path.startswith("/v1/buckets") and response.is_success:
            requests.append(request)
        return response

    batches = {"rust": ["batch_put"], "cli": []}.get(case.client, ["batch_put", "batch_delete"])
    with case.proxy(record) as proxied:
        for op in ["put", "delete", *batches]:
            requests: list[Request] = []
            case.near.put("a", w="all")
            getattr(proxied, op)("b", **call)
            equal([op, len(requests), case.values()], [op, count, [["b"]] if "put" in op else []])


@scenario("round trips", WITH_CALL_OPTIONS, alone=True)
def a_put_reads_again_once_its_bucket_rejects_blind_writes(case: Case) -> None:
    case.near.put("a")
    case.nodes.configure(case.bucket, {"blind_writes": "reject"})
    case.near.put("b")
    equal(case.values(), [["b"]])


@scenario("round trips", basic=True, handle={})
@scenario("round trips", LIBRARIES, bucket={"mode": "lww"}, handle={"one_round_trip": True})
def a_first_attempt_needs_no_read_on_its_node(case: Case, handle: dict[str, Any]) -> None:
    reads: list[bool] = []
    with case.recording_reads(reads) as proxied:
        # A node that has stalled or missed a write reads first, for up to two minutes.
        deadline = time.monotonic() + 150
        while all(reads) and time.monotonic() < deadline:
            time.sleep(0.1)
            proxied.with_options(**handle).put("a")
    equal([all(reads), case.values()], [False, [["a"]]])


@scenario("round trips", bucket={"mode": "lww"})
def a_write_under_last_write_wins_looks_for_another_attempt_by_default(case: Case) -> None:
    reads: list[bool] = []
    with case.recording_reads(reads) as proxied:
        proxied.put("a")
    equal(reads, [True])


# Outcomes


def wait_until_far_refuses(case: Case) -> None:
    url = f"{case.nodes.far}/v1/kv/{case.bucket}/probe"
    until(lambda: case.nodes.http.get(url).json().get("code") == "quorum_unavailable")


@scenario("outcomes", bucket={"mode": "lww"}, cut=True, basic=True, op="put", stored=[["a"]])
@scenario("outcomes", bucket=LINEARIZABLE, cut=True, op="increment", stored=[1])
@scenario("outcomes", LIBRARIES, bucket={"mode": "lww"}, cut=True, op="batch_put", stored=[["a"]])
def a_refusal_is_final_only_without_a_proxy(case: Case, op: str, stored: list[Any]) -> None:
    has_age: list[bool] = []

    def lose_reply_and_repeat(request: Request) -> httpx.Response:
        response = request.send()
        if not request.writes:
            return response
        has_age.append("quorate-retry-age" in request.headers)
        return request.send(case.nodes.far)

    def write(handle: Handle) -> None:
        # A command has no handle, and an operation of a batch has no timeout.
        getattr(handle.with_options(timeout=8), op)("a", **({"timeout": 8} if case.client == "cli" else {}))

    wait_until_far_refuses(case)
    with fails("not_applied"):
        write(case.far)

    with case.proxy(lose_reply_and_repeat) as proxied, fails("unknown"):
        write(proxied)
    equal(case.values("quorum"), stored)
    # A busy key would refuse a retry for its age.
    assert len(has_age) > 1, "the write was not retried"
    equal(any(has_age), False)


@scenario("outcomes", LIBRARIES, bucket=LINEARIZABLE)
def the_refusal_of_a_transaction_is_not_final_behind_a_proxy(case: Case) -> None:
    def lose_reply_and_repeat(request: Request) -> httpx.Response:
        response = request.send()
        if not request.writes:
            return response
        # A node does not serve a request that names another member.
        headers = httpx.Headers({**request.headers, "quorate-member": "0" * 32})
        return replace(request, headers=headers).send()

    # A bucket's first transaction waits for a layout change, so it could end unknown by a timeout.
    case.near.transact("b")
    with case.proxy(lose_reply_and_repeat) as proxied, fails("unknown"):
        proxied.with_options(timeout=8).transact("a")
    equal(case.values(), [["a"]])


@scenario("outcomes", bucket=LINEARIZABLE, cut=True)
def a_failed_condition_is_final_after_a_refusal_behind_a_proxy(case: Case) -> None:
    case.near.put("a")
    wait_until_far_refuses(case)
    with case.on_first_write(lambda request: request.send(case.nodes.far)) as proxied, fails("not_applied"):
        proxied.put("b", if_absent=True)


@scenario("outcomes", LIBRARIES, bucket={"mode": "lww"}, status=429, code="rate_limited")
@scenario("outcomes", LIBRARIES, bucket={"mode": "lww"}, status=503, code="not_serving")
def a_batch_applies_once_if_a_proxys_repeat_is_refused(case: Case, status: int, code: str) -> None:
    def refuse_repeat(request: Request) -> httpx.Response:
        results = request.send().json()["results"]
        case.seed("b")
        refusal = {"status": status, "outcome": "not_applied"}
        error = refusal | {"type": "", "title": "", "code": code, "detail": "", "retry_after_ms": 1}
        return httpx.Response(200, json={"results": [refusal | {"error": error} for _ in results]})

    with case.on_first_write(refuse_repeat) as proxied:
        proxied.batch_put("a")
    equal(case.values(), [["b"]])


@scenario("outcomes", bucket=LINEARIZABLE, basic=True, op="put", arrives=False, kind="not_applied")
@scenario("outcomes", bucket=LINEARIZABLE, op="put", arrives=True, kind="not_applied")
@scenario("outcomes", WITH_CALL_OPTIONS, bucket=LINEARIZABLE, op="batch_put", arrives=False, kind="not_applied")
@scenario("outcomes", bucket={"role": "cache", "ttl": "1h"}, op="put", arrives=False, kind="unknown")
def a_failed_condition_resolves_a_lost_attempt_where_the_key_records_it(
    case: Case, op: str, arrives: bool, kind: str
) -> None:
    lost: list[Request] = []

    def lose(request: Request) -> None:
        lost.append(request)
        if arrives:
            request.send()

    case.near.put("a")
    with case.on_first_write(lose) as proxied, fails(kind):
        getattr(proxied, op)("b", if_absent=True)

    if kind == "not_applied":
        # The answer stays true if the first attempt arrives once its condition holds.
        case.near.delete()
        lost[0].send()
        equal(case.values(), [])


# A function without a result. In Rust it does not compile.


@scenario("result", WITH_CALL_OPTIONS)
def a_function_that_returns_nothing_is_an_error_and_null_can_be_stored(case: Case) -> None:
    case.seed("a")
    with fails("other"):
        case.near.update_without_return("b")
    equal(case.values(), [["a"]])

    case.near.update_to_null()
    equal(case.values(), [None])


# Concurrent deletes


@scenario("deletes")
def a_delete_that_races_with_an_update_is_visible(case: Case) -> None:
    case.seed("a")
    equal(case.near.get(), {"values": [["a"]], "has_concurrent_delete": False})

    context = {"quorate-context": case.request("GET")["context"]}
    case.request("PUT", body=["a", "b"], headers=context, w="all")
    case.request("DELETE", headers=context, w="all")
    equal(case.near.get(), {"values": [["a", "b"]], "has_concurrent_delete": True})

    if case.client != "cli":
        # The function starts again if it sees a delete.
        equal(case.far.update_entry("c"), ["c"])
        equal(case.far.update_entry("d"), ["c", "d"])
        equal(case.near.get(), {"values": [["c", "d"]], "has_concurrent_delete": False})


# Results that save a read


@scenario("touch", LIBRARIES)
@scenario("touch", LIBRARIES, bucket={"mode": "lww"})
@scenario("touch", LIBRARIES, bucket=LINEARIZABLE)
def a_sliding_session_takes_one_request(case: Case) -> None:
    equal(case.near.get_and_touch(ttl=HOUR), None)
    case.seed("a", ttl="10m")
    before = case.siblings()[0]["expires_at"]

    requests: list[Request] = []

    def record(request: Request) -> httpx.Response:
        requests.append(request)
        return request.send()

    with case.proxy(record) as handle:
        equal(handle.get_and_touch(ttl=HOUR), ["a"])
    equal([request.method for request in requests if request.path.startswith("/v1/kv")], ["PATCH"])
    assert case.siblings()[0]["expires_at"] > before

    case.near.delete()
    equal(case.near.get_and_touch(ttl=HOUR), None)


@scenario("touch", LIBRARIES)
@scenario("touch", LIBRARIES, bucket=LINEARIZABLE)
def a_retried_touch_shows_no_value_that_was_deleted_meanwhile(case: Case) -> None:
    def delete_and_lose_response(request: Request) -> None:
        request.send()
        case.request("DELETE", w="all")

    case.seed("a")
    with case.on_first_write(delete_and_lose_response) as handle:
        equal(handle.get_and_touch(ttl=HOUR), None)


@scenario("increment", LIBRARIES, bucket=LINEARIZABLE)
@scenario("increment", LIBRARIES, bucket={"mode": "counter"})
def an_increment_returns_the_expiry_of_its_sum(case: Case) -> None:
    equal(case.near.increment_with_expiry(), [1, None])
    total, expires_at = case.near.increment_with_expiry(ttl=HOUR)
    stored = datetime.fromisoformat(case.siblings()[0]["expires_at"])
    equal([total, expires_at], [2, round(stored.timestamp() * 1000)])
    equal(case.near.increment_with_expiry(ttl=2 * HOUR, keep_ttl=True), [3, expires_at])


@scenario("conditions", LIBRARIES, bucket=LINEARIZABLE)
def a_failed_condition_has_the_current_value_unless_that_is_large(case: Case) -> None:
    equal(case.near.claim("first"), None)
    equal(case.far.claim("second"), {"etag": case.request("GET")["etag"], "value": ["first"]})
    case.seed("x" * 20_000)
    equal(case.near.claim("third"), {"etag": case.request("GET")["etag"], "value": None})


# Ordered buckets

ORDERED = {"mode": "lww", "order_by": "/0"}


@scenario("order", bucket=ORDERED, op="advance")
@scenario("order", LIBRARIES, bucket=ORDERED, op="batch_advance")
def a_lower_value_succeeds_and_says_that_it_changed_nothing(case: Case, op: str) -> None:
    equal(getattr(case.near, op)("b"), True)
    equal(getattr(case.far, op)("a"), False)
    equal(case.values(), [["b"]])

    equal(getattr(case.far, op)("c"), True)
    equal(case.values(), [["c"]])

    case.near.delete()
    equal(getattr(case.far, op)("d"), False)
    equal(case.values(), [])


@scenario("order", LIBRARIES, bucket=ORDERED)
def a_superseded_update_returns_the_higher_value_and_fails_after_a_delete(case: Case) -> None:
    equal(case.near.update("b"), ["b"])
    equal(case.far.update("a"), ["b"])
    equal(case.far.update("c"), ["b", "c"])

    case.near.delete()
    with fails("superseded"):
        case.far.update("d")
    equal(case.values(), [])


# Settings

PROTECTED = {"protected": True}


@scenario("ensure", CLIENTS, bucket=PROTECTED, cut=True, alone=True)
def a_cut_off_node_does_not_confirm_its_settings(case: Case) -> None:
    case.nodes.configure(case.bucket, {"protected": False})
    if case.client == "cli":
        with fails("not_applied"):
            case.far.ensure(PROTECTED)
        return

    case.far.ensure(PROTECTED)
    until(lambda: any(f"{case.bucket} are unconfirmed" in line for line in case.driver.log))
    equal(case.far.ensure_and_confirm(PROTECTED), False)

    equal(case.near.ensure_and_confirm(PROTECTED), True)
    equal(case.nodes.http.post(f"{case.nodes.near}/v1/buckets/{case.bucket}/purge").json()["code"], "protected")


@scenario("ensure", LIBRARIES, bucket=PROTECTED)
def settings_that_hold_are_confirmed_without_a_write(case: Case) -> None:
    url = f"{case.nodes.near}/v1/buckets/{case.bucket}"
    before = case.nodes.http.get(url).headers["etag"]
    equal(case.near.ensure_and_confirm(PROTECTED), True)
    equal(case.nodes.http.get(url).headers["etag"], before)


@scenario("ensure", LIBRARIES, bucket=PROTECTED, alone=True)
def ensure_takes_one_request_and_keeps_the_other_settings(case: Case) -> None:
    methods: list[str] = []

    def record(request: Request) -> httpx.Response:
        methods.append(request.method)
        return request.send()

    with case.proxy(record) as handle:
        handle.ensure({"max_siblings": 9})
    view = case.nodes.http.get(f"{case.nodes.near}/v1/buckets/{case.bucket}").json()
    equal([methods, view["max_siblings"], view["protected"]], [["PATCH"], 9, True])


@scenario("ensure", LIBRARIES, bucket=PROTECTED, cut=True, alone=True)
def a_later_endpoint_confirms_for_one_that_is_cut_off(case: Case) -> None:
    equal(Handle(case, f"{case.nodes.far},{case.nodes.near}").ensure_and_confirm(PROTECTED), True)


@scenario("errors", LIBRARIES)
def a_touch_in_a_bucket_that_does_not_exist_is_an_error(case: Case) -> None:
    problem = {"type": "", "title": "", "status": 404, "detail": "", "outcome": "not_applied"}
    refusal = httpx.Response(404, json=problem | {"code": "not_known", "reason": "no_such_bucket"})
    with case.proxy(lambda request: refusal if request.writes else request.send()) as handle:
        for touch in (handle.touch, handle.get_and_touch):
            with fails("not_applied"):
                touch(ttl=HOUR)


# Sleep of the machine. The driver's wall clock advances, and its monotonic clock does not.


@scenario("sleep", LIBRARIES, alone=True, ttl=300, sleep=301)
@scenario("sleep", LIBRARIES, alone=True, ttl="never", sleep=601)
def a_near_cache_drops_an_entry_at_its_expiry_or_after_ten_minutes(case: Case, ttl: Any, sleep: int) -> None:
    near = case.near.with_options(r="one")
    case.seed("a", ttl=ttl)
    until(near.is_near_hit)

    near.sleep(sleep)
    assert not near.is_near_hit(), "the near cache has served an entry beyond its bound"


@scenario("sleep", LIBRARIES, bucket=LINEARIZABLE, alone=True)
def a_lock_is_lost(case: Case) -> None:
    case.near.lock(300)
    equal(case.near.is_lock_lost(), False)

    case.near.sleep(301)
    equal(case.near.is_lock_lost(), True)


@scenario("sleep", LIBRARIES, alone=True)
def a_retry_after_the_idempotency_window_is_not_applied(case: Case) -> None:
    def sleep_and_time_out() -> int:
        case.near.sleep(HOUR)
        return 504

    with case.before_first_put(sleep_and_time_out) as proxied, fails("unknown"):
        proxied.put("a")
    equal(case.values(), [])
