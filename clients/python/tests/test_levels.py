"""A write replaces what its read level sees, even if only a lagging replica has it."""

import pytest
from cluster import quorate, until
from conftest import HealableCluster

from quorate import JSON, Client, Delete, ErrorCode, NotAppliedError, Put, WriteResult

BUCKETS = {
    "plain": [],
    "blind": ["blind_writes=overwrite"],
    "sets": ["mode=set"],
    "careful": ["mode=set", "blind_writes=reject"],
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with HealableCluster(tmp_path_factory.mktemp("levels"), flags=["--enable-faults"]) as nodes:
        nodes.wait_until_healthy()
        for name, settings in BUCKETS.items():
            run(nodes, "bucket", "set", name, "r=all", "w=one", *settings, "--wait=30s")
        yield nodes


def run(nodes, *words):
    return quorate(*words, "--endpoint", nodes.endpoints[0], "--timeout=30s")


@pytest.fixture
def lagging(nodes):
    """Yields a client of n1, and one of n3, whose writes take a while to reach the others."""
    run(nodes, "fault", "slow", "n3", "--by=100ms")
    with Client(nodes.endpoints[0], timeout=30) as near, Client(nodes.endpoints[2], timeout=30) as far:
        yield near, far
    run(nodes, "fault", "heal")


@pytest.mark.parametrize(
    ("name", "on_handle", "on_call"),
    [
        ("plain", {}, {}),
        ("blind", {}, {}),
        ("unconfigured", {"r": "all", "w": "one"}, {}),
        ("unconfigured", {"r": "all"}, {"w": "one"}),
        ("unconfigured", {"r": 3, "w": "local_quorum"}, {}),
    ],
)
def test_a_delete_removes_a_write_that_only_a_lagging_replica_has(lagging, key, name, on_handle, on_call):
    near, far = lagging[0].bucket(name, JSON, **on_handle), lagging[1].bucket(name, JSON)

    far.put(key, 1, w="one", blind=True)
    near.delete(key, **on_call)
    assert not near.get(key).exists

    far.put(f"{key}/batch", 1, w="one", blind=True)
    assert isinstance(near.batch([Delete(f"{key}/batch", **on_call)])[0], WriteResult)
    assert not near.get(f"{key}/batch").exists


def test_a_put_or_removal_replaces_a_write_that_only_a_lagging_replica_has(lagging, key):
    for name in ("plain", "blind"):
        near, far = (client.bucket(name, JSON) for client in lagging)
        far.put(key, "old", blind=True)
        near.put(key, "new")
        assert near.get(key).values == ["new"]

    for name in ("sets", "careful"):
        near, far = (client.bucket(name, JSON) for client in lagging)
        far.patch(key, add=["tea", "milk"])
        near.patch(key, remove=["tea"])
        assert near.get(key).value == ["milk"]


def test_without_its_read_level_a_put_goes_ahead_and_a_delete_fails_unless_the_call_asks_for_less(nodes, key):
    run(nodes, "fault", "cut", "n3")
    until(lambda: "down" in run(nodes, "members"))
    try:
        with Client(nodes.endpoints[0], timeout=30, max_attempts=2) as client:
            # Both remaining replicas take part, so that each read sees the last write.
            for name in ("plain", "blind"):
                bucket = client.bucket(name, JSON, w="two")
                bucket.put(key, 1)
                assert isinstance(bucket.batch([Put(key, 2)])[0], WriteResult)

                with pytest.raises(NotAppliedError, match="at r=all") as refusal:
                    bucket.delete(key)
                assert refusal.value.code is ErrorCode.QUORUM_UNAVAILABLE
                assert isinstance(bucket.batch([Delete(key)])[0], NotAppliedError)
                assert bucket.get(key, r="two").values == [2]

                bucket.delete(key, w="two")
                assert not bucket.get(key, r="two").exists
    finally:
        run(nodes, "fault", "heal")
        nodes.wait_until_healthy()
