"""Measures the CPU that each call costs in every client and in the nodes. `scripts/bench clients` runs it.

Each language has a program that takes the endpoint as its argument, and reads one `Job` a line, as JSON. It repeats the
call for the job's time and at least once, checks the size of each result, and prints the number of calls. This program
reads the CPU clocks. The clients take turns within each round.
"""

import argparse
import json
import random
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import redis
from put import cluster, cpu_seconds

from quorate import JSON, Client, Put

SMALL, LARGE = (random.Random(size).randbytes(size // 2).hex() for size in (100, 100 << 10))
ROWS = 12_000
# Until V8 has optimised the code, calls cost several times as much.
FIRST_WARM_UP_SECONDS = 3


@dataclass(frozen=True)
class Job:
    operation: str
    bucket: str
    key: str
    """The key. A batch and a scan use it as a prefix, `folders` as the delimiter, and `query` as the index."""
    count: int
    """The number of bytes or keys in the result."""
    value: str = ""
    callers: int = 1
    seconds: float = 0

    def check(self, count: int) -> None:
        if count != self.count:
            raise SystemExit(f"{self.operation} returned {count} instead of {self.count}")


JOBS = {
    "get, 100 B": Job("get", "values", "small", 100),
    "… by redis-py or `node:http`": Job("baseline", "values", "small", 100),
    "get, 100 B, ten at a time": Job("get", "values", "small", 100, callers=10),
    "… by redis-py or `node:http`, ten at a time": Job("baseline", "values", "small", 100, callers=10),
    "get, 100 KiB": Job("get", "values", "large", len(LARGE)),
    **{
        f"{name}, {size}": Job(operation, bucket, key, len(value), value)
        for name, operation, bucket in [
            ("put", "put", "values"),
            ("update", "update", "values"),
            ("`get_or_load` that hits", "get_or_load", "cache"),
        ]
        for size, key, value in [("100 B", "small", SMALL), ("100 KiB", "large", LARGE)]
    },
    **{
        f"batch of {count} {verb}s": Job(f"batch_{verb}", "values", "batch/", count, SMALL)
        for verb in ("put", "get")
        for count in (10, 500)
    },
    "scan of 40 values": Job("entries", "rows", "0-007/", 40),
    "scan of 4,000 values": Job("entries", "rows", "1-", 4000),
    "scan of 12,000 keys": Job("keys", "rows", "", ROWS),
    "… as 300 folders": Job("folders", "rows", "/", 300),
    "… as 3 folders": Job("folders", "rows", "-", 3),
    "query of 40 rows": Job("query", "rows", "by_number", 40),
    "query of 4,000 rows": Job("query", "rows", "by_number", 4000),
    "lock and release": Job("lock", "locks", "lock", 1),
}


@dataclass(frozen=True)
class Subject:
    """A client under measurement."""

    name: str
    supports: Callable[[Job], bool]
    run: Callable[[Job], int]
    """Performs a job, and returns the number of calls."""
    cpu_seconds: Callable[[], float]


def repeat(job: Job, call: Callable[[], int]) -> int:
    calls, end = 0, time.monotonic() + job.seconds
    while not calls or time.monotonic() < end:
        job.check(call())
        calls += 1
    return calls


@contextmanager
def program(name: str, command: list[str], *, has_baseline: bool) -> Iterator[Subject]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def run(job: Job) -> int:
            assert process.stdin
            assert process.stdout
            print(json.dumps(asdict(job)), file=process.stdin, flush=True)
            return int(process.stdout.readline() or sys.exit(f"{name} failed in {job.operation}"))

        def supports(job: Job) -> bool:
            return has_baseline or job.operation != "baseline"

        try:
            yield Subject(name, supports, run, lambda: cpu_seconds(process.pid))
        finally:
            process.terminate()


def command_line(binary: str, endpoint: str) -> Subject:
    """Returns the CLI, for which each call starts a process."""

    def quorate(command: str, *arguments: str, stdin: str = "") -> str:
        line = [binary, command, f"--endpoint={endpoint}", "--timeout=30s", *arguments]
        result = subprocess.run(line, input=stdin, capture_output=True, text=True, check=False)
        return result.stdout if result.returncode == 0 else sys.exit(result.stderr)

    def put(job: Job) -> int:
        quorate("put", job.bucket, job.key, "-", stdin=job.value)
        return len(job.value)

    def import_rows(job: Job) -> int:
        # An import skips the values that have not changed.
        rows = [{"key": f"{job.key}{index}", "value": random.randbytes(35).hex()} for index in range(job.count)]
        options = ["--format=jsonl", "--key=key", "--overwrite"]
        quorate("import", job.bucket, "-", *options, stdin="\n".join(map(json.dumps, rows)))
        return len(rows)

    def keys(job: Job, *options: str) -> int:
        return quorate("keys", job.bucket, *options).count("\n")

    calls: dict[str, Callable[[Job], int]] = {
        "get": lambda job: len(quorate("get", job.bucket, job.key)),
        "put": put,
        "batch_put": import_rows,
        "entries": lambda job: keys(job, f"--prefix={job.key}", "--values"),
        "keys": lambda job: keys(job, f"--prefix={job.key}"),
        "folders": lambda job: keys(job, f"--delimiter={job.key}"),
        "query": lambda job: keys(job, f"--index={job.key}", f"--below={job.count}", "--values"),
        "lock": lambda job: quorate("lock", job.bucket, job.key, "--", "echo").count("\n"),
    }
    return Subject(
        "CLI",
        lambda job: job.operation in calls and job.callers == 1,
        lambda job: repeat(job, lambda: calls[job.operation](job)),
        lambda: sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]),
    )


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


def fill(endpoint: str) -> None:
    with Client(endpoint, timeout=30) as client:
        client.bucket("locks").ensure(mode="linearizable")
        client.bucket("cache").ensure(role="cache")
        values, rows = client.bucket("values"), client.bucket("rows", JSON)
        values.put("small", SMALL.encode())
        values.put("large", LARGE.encode())
        values.batch(Put(f"batch/{index}", SMALL.encode()) for index in range(500))
        rows.ensure_index("by_number", "/number")
        rows.batch(Put(f"{n // 4000}-{n // 40:03}/{n}", {"number": n, "text": SMALL[:75]}) for n in range(ROWS))


def summary(microseconds: list[float]) -> str:
    figures = (statistics.median(microseconds), min(microseconds), max(microseconds))
    return "{} ({}–{})".format(*(f"{float(f'{figure:.3g}'):,.0f}" for figure in figures))  # noqa: RUF001


def measure(job: Job, subjects: list[Subject], nodes: int, rounds: int) -> list[str]:
    """Returns a table cell for each subject."""
    samples: dict[str, list[tuple[float, float]]] = {subject.name: [] for subject in subjects}
    for _ in range(1 + rounds):
        for subject in (subject for subject in subjects if subject.supports(job)):
            before = subject.cpu_seconds(), cpu_seconds(nodes)
            calls = subject.run(job)
            own, served = subject.cpu_seconds() - before[0], cpu_seconds(nodes) - before[1]
            samples[subject.name].append((own / calls * 1e6, served / calls * 1e6))

    # The first round is a warm-up. redis-py does not call the nodes.
    sides = [0] if job.operation == "baseline" else [0, 1]
    return [
        " + ".join(summary([sample[side] for sample in taken[1:]]) for side in sides if taken)
        for taken in samples.values()
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rust", required=True)
    parser.add_argument("--typescript", required=True)
    parser.add_argument("--only", default="")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.3)
    parser.add_argument("--first-port", type=int, default=24000)
    arguments = parser.parse_args()

    redis_port = arguments.first_port + 99
    with cluster(arguments.binary, arguments.first_port) as (endpoint, nodes), ExitStack() as stack:
        stack.enter_context(redis_server(redis_port))
        fill(endpoint)
        python = [sys.executable, str(Path(__file__).with_name("calls.py")), endpoint, str(redis_port)]
        subjects = [
            stack.enter_context(program("Rust", [arguments.rust, endpoint], has_baseline=False)),
            stack.enter_context(program("Python", python, has_baseline=True)),
            typescript := stack.enter_context(
                program("TypeScript", ["node", arguments.typescript, endpoint], has_baseline=True)
            ),
            command_line(arguments.binary, endpoint),
        ]
        for operation in ("get", "baseline"):
            typescript.run(Job(operation, "values", "small", len(SMALL), callers=10, seconds=FIRST_WARM_UP_SECONDS))

        print(f"| µs of CPU in the client + in three nodes | {' | '.join(subject.name for subject in subjects)} |")
        print("|---" * (1 + len(subjects)) + "|")
        for name, job in JOBS.items():
            if arguments.only in job.operation:
                cells = measure(replace(job, seconds=arguments.seconds), subjects, nodes, arguments.rounds)
                print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
