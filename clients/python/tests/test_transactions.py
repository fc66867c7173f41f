"""Transactions and locks."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import until
from proxy import proxy

from quorate import JSON, Client, ConditionFailedError, Delete, Get, Increment, LockLostError, Put

LONG_TTL = 300


def test_a_transaction_applies_all_operations_or_none(client, key):
    bucket, other = client.bucket("atomic"), key.encode() + b"\xff"
    put, added, read = bucket.transact([Put(other, b"\xfe", meta={"a": "b"}), Increment(key, 5), Get(other)])
    assert (put.value, added.value, read.value, read.siblings[0].meta) == (b"\xfe", b"5", b"\xfe", {"a": "b"})
    with pytest.raises(ConditionFailedError) as failed:
        bucket.transact([Delete(key)], {other: put.etag, key: False})
    assert (failed.value.condition, bucket.get(key).value) == (1, b"5")
    assert not bucket.transact([Delete(key)], {key: True})[0].exists


def test_a_transactions_function_runs_again_after_a_conflict(client, key):
    bank, seen = client.bucket("atomic", JSON), []
    bank.put(key, 100)

    def move_30(transaction):
        seen.append(transaction.get(key))
        if len(seen) == 1:
            bank.put(key, 50)
        transaction.put(key, seen[-1] - 30)
        transaction.put(f"{key}/to", (transaction.get(f"{key}/to") or 0) + 30)
        return transaction.get(key)

    assert bank.transaction(move_30) == 20
    assert (seen, bank.get(key).value, bank.get(f"{key}/to").value) == ([100, 50], 20, 30)


def test_a_function_that_raises_writes_nothing(client, key):
    def fail(transaction):
        transaction.put(key, b"v")
        raise KeyError(transaction.get(f"{key}/other"))

    with pytest.raises(KeyError):
        client.bucket("atomic").transaction(fail)
    assert not client.bucket("atomic").get(key).exists


def test_a_lock_excludes_others_and_its_tokens_rise(client, key):
    bucket = client.bucket("atomic")
    waiter = bucket.lock(key, LONG_TTL)
    with ThreadPoolExecutor() as pool:
        with bucket.lock(key, LONG_TTL) as lock:
            token = lock.fencing_token
            assert not waiter.acquire(wait=0)
            assert not waiter.acquire(wait=0.05)
            acquired = pool.submit(waiter.acquire)
        assert acquired.result()
    assert waiter.fencing_token > token
    waiter.release()
    assert not bucket.get(key).exists


def test_a_lock_renews_itself_despite_a_lost_response(cluster, client, key):
    def respond(request):
        response = request.forward(cluster.endpoints[0])
        is_first_renewal = [seen for seen in requests if "if-match" in seen.headers] == [request]
        return None if is_first_renewal else response

    with proxy(respond) as (url, requests), Client(url, timeout=30, max_attempts=1) as holder:
        with holder.bucket("atomic").lock(key, ttl=12) as lock:
            # The first renewal's response is lost, the second fails its condition, and the third succeeds.
            until(lambda: sum("if-match" in request.headers for request in requests) >= 3 or lock.lost)
            assert client.bucket("atomic").get(key).etag > lock.fencing_token
        assert not client.bucket("atomic").get(key).exists


def test_a_holder_that_cannot_renew_loses_the_lock(cluster, key):
    def respond(request):
        return None if "if-match" in request.headers else request.forward(cluster.endpoints[0])

    with proxy(respond) as (url, _), Client(url, timeout=30, max_attempts=1) as client:
        lock = client.bucket("atomic").lock(key, ttl=1.5)

        def acquire():
            try:
                return lock.acquire()
            except LockLostError:  # A busy machine can take longer than the TTL.
                return False

        until(acquire)
        lock.wait_until_lost()
        with pytest.raises(LockLostError):
            lock.release()


def test_a_release_spares_another_holders_lock(client, key):
    bucket = client.bucket("atomic")
    with pytest.raises(LockLostError), bucket.lock(key, LONG_TTL):
        bucket.put(key, b"another holder")
    assert bucket.get(key).value == b"another holder"


def test_a_lock_needs_a_linearizable_bucket_and_a_long_enough_ttl(client):
    with pytest.raises(ValueError, match="mode=linearizable"):
        client.bucket("plain").lock("k", LONG_TTL).acquire()
    with pytest.raises(ValueError, match="at least 1 s"):
        client.bucket("atomic").lock("k", 0.5).acquire()
