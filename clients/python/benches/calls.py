"""Repeats calls of the Python client. `table.py` describes the protocol."""

import asyncio
import json
import sys
import time
from collections.abc import Callable, Iterable

import redis
import redis.asyncio
from table import Job, repeat

from quorate import AsyncClient, Client, Get, Put


def blocking_call(job: Job, client: Client, peer: redis.Redis) -> Callable[[], int]:
    bucket, key, value = client.bucket(job.bucket), job.key, job.value.encode()

    def put() -> int:
        bucket.put(key, value)
        return len(value)

    def lock() -> int:
        with bucket.lock(key, 30):
            return 1

    def successes(results: Iterable[object]) -> int:
        return sum(not isinstance(result, Exception) for result in results)

    calls: dict[str, Callable[[], int]] = {
        "get": lambda: length(bucket.get(key).value),
        "baseline": lambda: length(peer.get(key)),
        "put": put,
        "update": lambda: len(bucket.update(key, lambda _: value)),
        "get_or_load": lambda: length(bucket.get_or_load(key, lambda: value)),
        "batch_put": lambda: successes(bucket.batch(Put(f"{key}{index}", value) for index in range(job.count))),
        "batch_get": lambda: successes(bucket.batch(Get(f"{key}{index}") for index in range(job.count))),
        "entries": lambda: len(list(bucket.entries(key))),
        "keys": lambda: len(list(bucket.keys(key))),
        "folders": lambda: len(list(bucket.keys(delimiter=key))),
        "query": lambda: len(list(bucket.query(key, below=job.count))),
        "lock": lock,
    }
    return calls[job.operation]


def length(value: object) -> int:
    return len(value) if isinstance(value, bytes) else 0


async def concurrent_gets(job: Job, client: AsyncClient, peer: redis.asyncio.Redis) -> int:
    bucket, end = client.bucket(job.bucket), time.monotonic() + job.seconds

    async def caller() -> int:
        calls = 0
        while not calls or time.monotonic() < end:
            value = (await bucket.get(job.key)).value if job.operation == "get" else await peer.get(job.key)
            job.check(length(value))
            calls += 1
        return calls

    return sum(await asyncio.gather(*[caller() for _ in range(job.callers)]))


def main(endpoint: str, redis_port: int) -> None:
    client, peer = Client(endpoint, timeout=30), redis.Redis("127.0.0.1", redis_port)
    async_client, async_peer = AsyncClient(endpoint, timeout=30), redis.asyncio.Redis(host="127.0.0.1", port=redis_port)
    with asyncio.Runner() as runner:
        for line in sys.stdin:
            job = Job(**json.loads(line))
            if job.callers == 1:
                calls = repeat(job, blocking_call(job, client, peer))
            else:
                calls = runner.run(concurrent_gets(job, async_client, async_peer))
            print(calls, flush=True)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
