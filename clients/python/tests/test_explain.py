"""The reports of `explain=True`."""

import asyncio
import base64
import json
import pickle

import httpx
import pytest
from proxy import problem, proxy

from quorate import (
    JSON,
    AsyncClient,
    Client,
    ConditionFailedError,
    Delete,
    Explain,
    ExplainedReplica,
    ExplainedStep,
    Get,
    NotAppliedError,
    Put,
)

NODES = {"n1", "n2", "n3"}
REPLICA = {"node": "n1", "zone": "z", "role": "owner", "dots": ["a:1"], "hedged": True, "counted": False}
REPORT = {"replicas": [], "decided_us": None, "repaired": [], "hinted": [], "late": []}


def counted(result):
    return {replica.node for replica in result.explain.replicas if replica.counted}


def header(report):
    return {"quorate-explain": base64.urlsafe_b64encode(json.dumps(report).encode()).decode().rstrip("=")}


def test_reads_and_writes_name_the_replicas_that_counted(client, key):
    bucket = client.bucket("plain", r="all", w="all")
    assert counted(bucket.get(key, explain=True)) == NODES
    assert counted(bucket.put(key, b"v", explain=True)) == NODES
    read = bucket.get(key, explain=True)
    assert read == bucket.get(key)
    assert all(replica.sent_us <= replica.answered_us for replica in read.explain.replicas)
    assert counted(next(bucket.watch(key, explain=True))) == NODES
    assert counted(bucket.delete(key, explain=True)) == NODES
    assert counted(client.bucket("counters").patch(key, increment=1, w="all", explain=True)) == NODES


@pytest.mark.parametrize("name", ["cached", "atomic"])
def test_a_handle_explains_its_calls(client, key, name):
    bucket = client.bucket(name, explain=True)
    for result in [bucket.put(key, b"v"), bucket.get(key), *bucket.batch([Get(key)]), bucket.delete(key)]:
        assert NODES >= counted(result) != set()
    assert bucket.get(key, explain=False).explain is None


def test_pages_transactions_and_batches(client, key):
    bucket = client.bucket("atomic", JSON)
    first, second = bucket.transact([Put(f"{key}/a", 1), Put(f"{key}/b", 2)], explain=True)
    assert counted(first)
    assert first.explain is second.explain
    first, second = bucket.entries(key, r="quorum", page_size=1, explain=True)
    assert counted(first)
    assert first.explain.trace != second.explain.trace
    assert counted(next(client.bucket("feed").changes(key, explain=True)))
    read, plain, deleted = bucket.batch([Get(key, explain=True), Get(key), Delete(f"{key}/a", explain=True)])
    assert counted(read)
    assert counted(deleted)
    assert plain.explain is None


def test_an_error_has_the_report(client, key):
    bucket = client.bucket("atomic", explain=True)
    for call in [lambda: bucket.put(key, b"", if_match="*"), lambda: bucket.transact([Put(key, b"")], {key: True})]:
        with pytest.raises(ConditionFailedError) as failed:
            call()
        assert counted(failed.value)
        assert pickle.loads(pickle.dumps(failed.value)).explain == failed.value.explain


def test_only_a_request_that_is_explained_has_the_parameter(cluster, key):
    with proxy(lambda request: request.forward(cluster.endpoints[0])) as (url, sent), Client(url, timeout=30) as client:
        bucket = client.bucket("atomic", explain=False)
        results = [*bucket.transact([Put(key, b"")]), *bucket.entries(key), *bucket.batch([Get(key)]), bucket.get(key)]
        results.append(next(client.bucket("feed").changes(key)))
        assert not any(result.explain for result in results)
        client.bucket("plain").put(key, b"", explain=True)
    assert {request.method for request in sent if "explain" in request.path} == {"PUT"}


def test_an_explained_read_skips_the_near_cache(cluster, key):
    async def main():
        near_cache = {"max_bytes": 1 << 20, "max_staleness": 3600}
        async with AsyncClient(cluster.endpoints, timeout=30, near_cache=near_cache) as client:
            bucket = client.bucket("plain", r="one")
            while not client.near_cache_stats().hits:
                assert (await bucket.get(key)).explain is None
            assert counted(await bucket.get(key, explain=True))
            assert client.near_cache_stats().hits == 1
            assert (await bucket.get(key)).explain is None

    asyncio.run(main())


def test_all_fields_are_decoded_and_newer_ones_ignored():
    replica = REPLICA | {
        "region": "eu",
        "sent_us": 1,
        "answered_us": 2,
        "result": "same",
        "digest": "d",
        "degraded": "x",
    }
    step = {"step": "read", "node": "n1", "began_us": 1, "ended_us": None}
    known = REPORT | {"decided_us": 3, "late": ["n2"], "widened": True, "trace": "t"}
    report = known | {"replicas": [replica | {"newer": 1}], "steps": [step | {"newer": 1}], "newer": 1}
    response = problem(400, "bad_parameter", "not_applied", header(report))
    with (
        proxy(lambda _: response) as (url, _),
        Client(url, timeout=30) as client,
        pytest.raises(NotAppliedError) as bad,
    ):
        client.bucket("b").get("k", explain=True)
    parts = {"replicas": [ExplainedReplica(**replica)], "steps": [ExplainedStep(**step)]}
    assert bad.value.explain == Explain(**known | parts)


@pytest.mark.parametrize("headers", [{"quorate-explain": "!"}, header([1]), header({"replicas": [None]})])
def test_a_malformed_report_does_not_fail_a_write(headers):
    response = httpx.Response(204, headers=headers | {"quorate-floor": "f"})
    with proxy(lambda _: response) as (url, _), Client(url, timeout=30) as client:
        assert client.bucket("b").put("k", b"", blind=True, explain=True).explain is None
