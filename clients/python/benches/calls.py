"""Measures the CPU that each call costs the Python client and the nodes, and compares a get with redis-py's.

`scripts/bench clients` runs it. The cases take turns, so each round gives one ratio.
"""

import argparse
import asyncio
import statistics
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

import redis
import redis.asyncio
from put import cluster, cpu_seconds

from quorate import JSON, AsyncClient, Client, Get, Put

Call = Callable[[], object]

SMALL, LARGE = b"x" * 100, bytes(range(256)) * 400
TASKS = 10
GETS = 2000
# Seconds for which one round repeats a feature's call.
ROUND_TIME = 0.5


def summary(figures: list[float], digits: int = 0) -> str:
    return f"{statistics.median(figures):.{digits}f} ({min(figures):.{digits}f} to {max(figures):.{digits}f})"


@contextmanager
def redis_server(port: int) -> Iterator[None]:
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            for _ in range(100):
                with suppress(redis.ConnectionError):
                    redis.Redis("127.0.0.1", port).set("small", SMALL)
                    break
                time.sleep(0.1)
            yield
        finally:
            process.terminate()


def blocking_microseconds(call: Call) -> float:
    began = time.process_time()
    for _ in range(GETS):
        call()
    return (time.process_time() - began) / GETS * 1e6


async def async_microseconds(call: Callable[[], Awaitable[object]]) -> float:
    async def repeat() -> None:
        for _ in range(GETS // TASKS):
            await call()

    began = time.process_time()
    await asyncio.gather(*[repeat() for _ in range(TASKS)])
    return (time.process_time() - began) / GETS * 1e6


async def compare_gets(endpoint: str, redis_port: int, rounds: int) -> None:
    def report(name: str, pairs: list[tuple[float, float]]) -> None:
        own, peer = (statistics.median(figures) for figures in zip(*pairs, strict=True))
        print(f"| {name} | {own:.0f} | {peer:.0f} | {summary([own / peer for own, peer in pairs], 1)} |", flush=True)

    print("\n| Get of 100 bytes | Client, µs of CPU | redis-py, µs of CPU | Ratio |\n|---|---|---|---|")
    bucket, peer = Client(endpoint).bucket("values"), redis.Redis("127.0.0.1", redis_port)
    bucket.put("small", SMALL)
    calls: list[Call] = [lambda: bucket.get("small").value, lambda: peer.get("small")]
    report("Blocking", [(blocking_microseconds(calls[0]), blocking_microseconds(calls[1])) for _ in range(rounds)])

    async with AsyncClient(endpoint) as client, redis.asyncio.Redis(host="127.0.0.1", port=redis_port) as async_peer:
        async_bucket = client.bucket("values")

        async def both() -> tuple[float, float]:
            own = await async_microseconds(lambda: async_bucket.get("small"))
            return own, await async_microseconds(lambda: async_peer.get("small"))

        report(f"{TASKS} asyncio tasks", [await both() for _ in range(rounds)])


def features(client: Client) -> dict[str, Call]:
    values, locks, cache = client.bucket("values"), client.bucket("locks"), client.bucket("cache")
    rows = client.bucket("rows", JSON, timeout=30)
    locks.ensure(mode="linearizable")
    cache.ensure(role="cache")
    rows.ensure_index("by_folder", "/folder")
    rows.batch(Put(f"{key // 40:02}/{key}", {"folder": key // 40}) for key in range(2000))
    keys = [f"batch/{key}" for key in range(100)]

    def lock() -> None:
        with locks.lock("lock", 30):
            pass

    def on_value(size: str, value: bytes) -> dict[str, Call]:
        values.put(size, value)
        return {
            f"get, {size}": lambda: values.get(size).value,
            f"put, {size}": lambda: values.put(size, value),
            f"update, {size}": lambda: values.update(size, lambda _: value),
            f"get_or_load, {size}": lambda: cache.get_or_load(size, lambda: value),
        }

    return {
        **on_value("100 B", SMALL),
        **on_value("100 KiB", LARGE),
        "batch of 100 puts": lambda: values.batch(Put(key, SMALL) for key in keys),
        "batch of 100 gets": lambda: values.batch(Get(key) for key in keys),
        "scan of 40 entries": lambda: list(rows.entries("07/")),
        "scan of 2,000 keys": lambda: list(rows.keys()),
        "their 50 folders": lambda: list(rows.keys(delimiter="/")),
        "query of 40 rows": lambda: list(rows.query("by_folder", eq=7)),
        "lock and release": lock,
    }


def measure_features(endpoint: str, pid: int, rounds: int) -> None:
    print("\n| Blocking call | Client, µs of CPU | Nodes, µs of CPU |\n|---|---|---|")
    for name, call in features(Client(endpoint)).items():
        own, nodes = [], []
        for _ in range(rounds):
            calls, end, before = 0, time.monotonic() + ROUND_TIME, (time.process_time(), cpu_seconds(pid))
            while time.monotonic() < end:
                call()
                calls += 1
            own.append((time.process_time() - before[0]) / calls * 1e6)
            nodes.append((cpu_seconds(pid) - before[1]) / calls * 1e6)
        print(f"| {name} | {summary(own)} | {summary(nodes)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--first-port", type=int, default=24000)
    arguments = parser.parse_args()

    port = arguments.first_port + 200
    with cluster(arguments.binary, port) as (endpoint, pid), redis_server(port + 99):
        asyncio.run(compare_gets(endpoint, port + 99, arguments.rounds))
        measure_features(endpoint, pid, arguments.rounds)


if __name__ == "__main__":
    main()
