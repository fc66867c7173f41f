"""Compares the client's put with a raw PUT: latency across two regions, and the nodes' CPU on one machine.

`scripts/bench clients put` runs it. The cases take turns, so each round gives one ratio.
"""

import argparse
import ctypes
import statistics
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import httpx

from quorate import Client, NotAppliedError

VALUE = b"x" * 100
THREADS = 8

Put = Callable[[str, str | None], str | None]
"""Writes a key with the context of its previous write, and returns the new context."""


@dataclass(frozen=True)
class Case:
    name: str
    raw: Put
    client: Put


def cases(endpoint: str) -> list[Case]:
    client, http = Client(endpoint), httpx.Client(base_url=endpoint)
    client.bucket("lww").ensure(mode="lww")
    client.bucket("overwrite").ensure(blind_writes="overwrite")
    lww, fast, default = client.bucket("lww"), client.bucket("lww", one_round_trip=True), client.bucket("default")

    def raw(bucket: str, *, sends_context: bool = False) -> Put:
        def put(key: str, context: str | None) -> str | None:
            headers = {"quorate-context": context} if sends_context and context else {}
            response = http.put(f"/v1/kv/{bucket}/{key}", content=VALUE, headers=headers).raise_for_status()
            return str(response.headers["quorate-context"])

        return put

    def with_context(key: str, context: str | None) -> str | None:
        return (default.put(key, VALUE, context=context) if context else default.put(key, VALUE)).context

    return [
        Case("Default bucket, with a context", raw("default", sends_context=True), with_context),
        # The client sends one PUT with `overwrite=true`, so its raw twin is a PUT that overwrites too.
        Case("Default bucket", raw("overwrite"), lambda key, _: default.put(key, VALUE).context),
        Case("`lww`, with `one_round_trip`", raw("lww"), lambda key, _: fast.put(key, VALUE).context),
        Case("`lww`", raw("lww"), lambda key, _: lww.put(key, VALUE).context),
    ]


@contextmanager
def cluster(binary: str, port: int, *flags: str) -> Iterator[tuple[str, int]]:
    """Runs `quorate dev`, and yields its first endpoint and its process ID."""
    command = [binary, "dev", f"--base-port={port}", *flags]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            endpoint = f"http://127.0.0.1:{port}"
            deadline = time.monotonic() + 60
            while not is_ready(endpoint):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"the cluster did not start; try {' '.join(command)}")
                time.sleep(0.2)
            yield endpoint, process.pid
        finally:
            process.terminate()


def is_ready(endpoint: str) -> bool:
    try:
        with Client(endpoint) as client:
            client.bucket("ready").get("key", r="all")
    except NotAppliedError:
        return False
    return True


def cpu_seconds(pid: int) -> float:
    """Returns a process's CPU time. That in `/proc` has steps of 10 ms."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise ProcessLookupError(pid)
    return time.clock_gettime(clock.value)


def create_keys(put: Put, count: int) -> dict[str, str | None]:
    keys = [uuid.uuid4().hex for _ in range(count)]
    with ThreadPoolExecutor(THREADS) as pool:
        return dict(zip(keys, pool.map(put, keys, [None] * count), strict=True))


def median_milliseconds(put: Put, count: int) -> float:
    times = []
    for key, context in create_keys(put, count).items():
        began = time.perf_counter()
        put(key, context)
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e3


def cpu_microseconds(put: Put, count: int, pid: int) -> float:
    contexts = create_keys(put, count)
    before = cpu_seconds(pid)
    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(put, contexts, contexts.values()))
    return (cpu_seconds(pid) - before) / count * 1e6


def compare(endpoint: str, unit: str, rounds: int, measure: Callable[[Put], float]) -> None:
    print(f"\n| Put | Raw PUT, {unit} | Client, {unit} | Ratio |\n|---|---|---|---|")
    for case in cases(endpoint):
        raw, client = zip(*[(measure(case.raw), measure(case.client)) for _ in range(rounds)], strict=True)
        ratios = [own / base for base, own in zip(raw, client, strict=True)]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {case.name} | {statistics.median(raw):.0f} | {statistics.median(client):.0f} | {ratio} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--first-port", type=int, default=24000)
    arguments = parser.parse_args()

    with cluster(arguments.binary, arguments.first_port, "--regions=eu=3,us=3", "--wan=40ms") as (endpoint, _):
        compare(endpoint, "ms", arguments.rounds, lambda put: median_milliseconds(put, 11))
    with cluster(arguments.binary, arguments.first_port + 100) as (endpoint, pid):
        compare(endpoint, "µs of CPU", arguments.rounds, lambda put: cpu_microseconds(put, 1500, pid))


if __name__ == "__main__":
    main()
