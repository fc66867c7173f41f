"""The asyncio client. It shares its logic with the blocking one, so these tests only call each method."""

import asyncio
import inspect

import pytest

import quorate
from quorate import JSON, AsyncClient, Get, Increment, LockLostError


@pytest.fixture
def run(cluster):
    async def with_client(test):
        async with AsyncClient([cluster.unused_endpoint, *cluster.endpoints], timeout=30, max_attempts=100) as client:
            await test(client)

    return lambda test: asyncio.run(with_client(test))


@pytest.mark.parametrize("name", ["Client", "Bucket", "Transaction", "Lock"])
def test_both_clients_have_the_same_methods(name):
    def methods(kind):
        functions = inspect.getmembers(kind, inspect.isfunction)
        return {name: list(inspect.signature(function).parameters) for name, function in functions if name[0] != "_"}

    assert methods(getattr(quorate, f"Async{name}")) == methods(getattr(quorate, name))


def test_objects_and_streams(run, key):
    async def test(client):
        bucket = client.bucket("feed", JSON, r="quorum").session()
        states = bucket.watch(key)
        assert not (await anext(states)).exists
        changed, _ = await asyncio.gather(anext(states), bucket.put(key, 1))
        assert changed.value == 1
        assert await bucket.update(key, lambda values: sum(values) + 1) == 2
        assert [name async for name in bucket.keys(key)] == [key]
        assert [entry.value async for entry in bucket.entries(key)] == [2]
        assert {change.value async for page in bucket.changes(key, follow=False) for change in page.changes} == {2}
        await bucket.delete(key)
        assert not (await bucket.batch([Get(key)]))[0].exists
        assert (await client.bucket("sets", JSON).patch(key, add=["ada"])).value == ["ada"]

    run(test)


def test_concurrent_transactions(run, key):
    async def add_one(transaction):
        transaction.put(key, await transaction.get(key) + 1)

    async def test(client):
        bucket = client.bucket("atomic", JSON)
        await bucket.increment(key)
        await bucket.transact([Increment(key)])
        await asyncio.gather(*(bucket.transaction(add_one) for _ in range(4)))
        assert (await bucket.get(key)).value == 6

    run(test)


def test_a_renewal_finds_that_the_lock_was_taken(run, key):
    async def test(client):
        bucket = client.bucket("atomic")
        async with bucket.lock(key, ttl=300):
            assert not await bucket.lock(key, ttl=300).acquire(wait=0)
        lock = bucket.lock(key, ttl=9)
        await lock.acquire()
        await bucket.put(key, b"another holder")
        await lock.wait_until_lost()
        with pytest.raises(LockLostError):
            await lock.release()

    run(test)
