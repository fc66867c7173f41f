"""Compares the lab's advice with server processes that this client drives, and prints a Markdown table.

`scripts/test lab` runs it. In each scenario, an application first uses a bucket, and `quorate lab tune` advises on that
bucket. Three settings then get the same requests at the same time, each in its own bucket: the advised one, the next
fastest that qualifies, and the fastest that the lab rejects only as stale.
"""

import argparse
import json
import math
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx

from quorate import JSON, Bucket, Client, RequestError

STALE_LIMIT = 0.001
RATE = 60
"""Requests per second for each setting."""
READ_SHARE = 0.9
KEY_WEIGHTS = [1 / rank for rank in range(1, 21)]
WARM_UP_SECONDS = 30
SETTLE_SECONDS = 3
"""Time in which settings and preloaded keys reach every node."""
THREADS = 32
Z = 1.96

Document = dict[str, Any]
Interval = tuple[float, float]


@dataclass(frozen=True)
class Scenario:
    name: str
    regions: dict[str, int]
    round_trips: dict[str, int]
    """Milliseconds that are added between two regions, or within one, by their sorted names."""
    lost: str | None = None
    reads_follow_writes: bool = False
    """Whether the other region reads each key as soon as it is written, in place of independent reads."""


THREE_REGIONS = {"eu:us": 72, "ap:us": 140, "ap:eu": 190}
SCENARIOS = [
    Scenario("one-region", {"eu": 3}, {"eu:eu": 4}),
    Scenario("two-uneven", {"eu": 3, "us": 2}, {"eu:us": 40}),
    Scenario("read-after-write", {"eu": 3, "us": 3}, {"eu:us": 80}, reads_follow_writes=True),
    Scenario("three-regions", {"ap": 3, "eu": 3, "us": 3}, THREE_REGIONS),
    Scenario("one-lost", {"ap": 3, "eu": 3, "us": 3}, THREE_REGIONS, lost="ap"),
]


@dataclass(frozen=True)
class Node:
    name: str
    region: str
    port: int
    process: subprocess.Popen[bytes]

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def admin(self) -> str:
        return f"http://127.0.0.1:{self.port + 1}"


@contextmanager
def cluster(binary: str, scenario: Scenario, first_port: int, directory: Path) -> Iterator[list[Node]]:
    regions = [region for region, count in scenario.regions.items() for _ in range(count)]
    ports = [first_port + 10 * index for index in range(len(regions))]
    seeds = ",".join(f"127.0.0.1:{port + 2}" for port in ports)

    nodes: list[Node] = []
    try:
        for number, (region, port) in enumerate(zip(regions, ports, strict=True), 1):
            command = [binary, "server", f"--name=n{number}", f"--data-dir=n{number}", "--enable-faults"]
            for offset, listener in enumerate(["client", "admin", "peer"]):
                command.append(f"--{listener}-listen=127.0.0.1:{port + offset}")
            sample = ["staleness.sample=100%"] if scenario.reads_follow_writes else []
            for setting in [f"seeds={seeds}", f"region={region}", "disk_reserve=64MiB", *sample]:
                command.append(f"--set=node.{setting}")
            with (directory / f"n{number}.log").open("wb") as log:
                process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
            nodes.append(Node(f"n{number}", region, port, process))

        with httpx.Client(trust_env=False) as http:
            wait_until_ready(http, nodes, directory)
            inject_delays(http, scenario, nodes)
        yield nodes
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()


def wait_until_ready(http: httpx.Client, nodes: list[Node], directory: Path) -> None:
    def is_ready(node: Node) -> bool:
        try:
            return http.get(f"{node.endpoint}/v1/kv/ready/key?r=all").status_code == httpx.codes.NOT_FOUND
        except httpx.TransportError:
            return False

    deadline = time.monotonic() + 120
    for node in nodes:
        while not is_ready(node):
            if node.process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"{node.name} did not start:\n{(directory / f'{node.name}.log').read_text()}")
            time.sleep(0.2)


def inject_delays(http: httpx.Client, scenario: Scenario, nodes: list[Node]) -> None:
    for node in nodes:
        for peer in nodes:
            round_trip = scenario.round_trips.get(":".join(sorted([node.region, peer.region])))
            if peer is not node and round_trip:
                fault = {"kind": "slow", "peer": peer.name, "ms": round_trip // 2}
                http.post(f"{node.admin}/admin/faults", json=fault).raise_for_status()


@dataclass
class History:
    """The writes to one key. A value is the position of its write."""

    covered: list[set[int]] = field(default_factory=list)
    """For each write, itself and every write that it has replaced, directly or not."""
    acknowledged: set[int] = field(default_factory=set)

    def covered_by(self, siblings: Iterable[int]) -> set[int]:
        return set().union(*(self.covered[sibling] for sibling in siblings))

    def begin_write(self, siblings: list[int]) -> int:
        self.covered.append(self.covered_by(siblings) | {len(self.covered)})
        return len(self.covered) - 1


@dataclass
class Measured:
    read_ms: list[float] = field(default_factory=list)
    write_ms: list[float] = field(default_factory=list)
    stale: int = 0
    failed: int = 0

    def mean(self) -> tuple[float, Interval]:
        requests = len(self.read_ms) + len(self.write_ms)
        parts = [(len(times) / requests, times) for times in (self.read_ms, self.write_ms)]
        mean = sum(share * statistics.fmean(times) for share, times in parts)
        margin = Z * math.sqrt(sum(share**2 * statistics.variance(times) / len(times) for share, times in parts))
        return mean, (mean - margin, mean + margin)

    def stale_share(self) -> tuple[float, Interval]:
        """Returns the share with its Wilson interval."""
        reads = len(self.read_ms)
        centre = (self.stale + Z**2 / 2) / (reads + Z**2)
        margin = Z * math.sqrt(self.stale * (reads - self.stale) / reads + Z**2 / 4) / (reads + Z**2)
        return self.stale / reads, (centre - margin if self.stale else 0, centre + margin)


class Application:
    """Sends requests to one bucket at random times, through a client for each node."""

    def __init__(self, clients: list[list[Client]], bucket: str, scenario: Scenario) -> None:
        self._reads_follow_writes = scenario.reads_follow_writes
        self._handles = [[client.bucket(bucket, JSON) for client in region] for region in clients]
        self._keys = [History() for _ in KEY_WEIGHTS]
        self._lock = threading.Lock()

    def preload(self) -> None:
        handles = [handle for region in self._handles for handle in region]
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(lambda handle: handle.get("connect"), handles))
            list(pool.map(lambda key: self._write(handles[0], key), range(len(self._keys))))

    def run(self, seconds: int, offset: float = 0) -> Measured:
        """Sends the same requests in every run. `offset` keeps those of several runs from competing for the CPU."""
        measured, choices = Measured(), random.Random(1)
        start, due = time.monotonic() + offset, 0.0
        requests = []
        with ThreadPoolExecutor(THREADS) as pool:
            while (due := due + choices.expovariate(RATE)) < seconds:
                time.sleep(max(0, start + due - time.monotonic()))
                region = choices.randrange(len(self._handles))
                handle = choices.choice(self._handles[region])
                [key] = choices.choices(range(len(self._keys)), KEY_WEIGHTS)
                is_read = choices.random() < READ_SHARE
                if not self._reads_follow_writes:
                    requests.append(pool.submit(self._send, handle, key, is_read, measured))
                elif not is_read:
                    reader = choices.choice(self._handles[region - 1])
                    requests.append(pool.submit(self._write_then_read, handle, reader, key, measured))

        for request in requests:
            request.result()
        return measured

    def _write_then_read(self, writer: Bucket[Any], reader: Bucket[Any], key: int, measured: Measured) -> None:
        self._send(writer, key, False, measured)
        self._send(reader, key, True, measured)

    def _send(self, handle: Bucket[Any], key: int, is_read: bool, measured: Measured) -> None:
        history = self._keys[key]
        with self._lock:
            expected = set(history.acknowledged)

        began = time.perf_counter()
        try:
            siblings = handle.get(str(key)).values if is_read else [self._write(handle, key)]
        except RequestError:
            with self._lock:
                measured.failed += 1
            return

        (measured.read_ms if is_read else measured.write_ms).append((time.perf_counter() - began) * 1e3)
        with self._lock:
            measured.stale += is_read and not expected <= history.covered_by(siblings)

    def _write(self, handle: Bucket[Any], key: int) -> int:
        history = self._keys[key]

        def replace(siblings: list[int]) -> int:
            with self._lock:
                return history.begin_write(siblings)

        # An update sends the same requests as a put, and also shows which siblings it replaces.
        version: int = handle.update(str(key), replace)
        with self._lock:
            history.acknowledged.add(version)
        return version


def tune(binary: str, scenario: Scenario, node: Node, seconds: int, directory: Path) -> list[Document]:
    """Returns the lab's results for the settings to compare, with the advised one first."""
    command = [binary, "lab", "tune", "app", f"--endpoint={node.endpoint}", f"--stale={STALE_LIMIT:.1%}", "-o", "json"]
    if not scenario.reads_follow_writes:
        # The warm-up has too few samples to show that.
        command.append("--read-after-write=0%")
    if scenario.lost:
        command += ["--survive=region", f"--duration={seconds}s", f"--fault=crash {scenario.lost} at 0s for {seconds}s"]
    else:
        command += ["--survive=nothing", "--data-survives=disk"]
    advice = json.loads(subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, check=True).stdout)
    for row in advice["inputs"]:
        print(f"{scenario.name}: {row['name']} = {row['value']} ({row['source']})", file=sys.stderr)

    rejected = sorted(advice["rejected"], key=lambda row: len(row["reasons"]))
    too_stale = [row["setting"] for row in rejected if any(why.startswith("stale") for why in row["reasons"])]
    others = [setting for setting in advice["qualifying"] if setting != advice["recommended"]]
    chosen = [advice["recommended"], *[*others[:1], *too_stale, *others[1:]][:2]]

    results = json.loads((directory / "lab-results/results.json").read_text())["settings"]
    return [next(result for result in results if setting.items() <= result.items()) for setting in chosen]


def run_scenario(
    binary: str, scenario: Scenario, nodes: list[Node], seconds: int, directory: Path
) -> list[tuple[Document, Measured]]:
    with ExitStack() as stack:
        clients = [
            [stack.enter_context(Client(node.endpoint)) for node in nodes if node.region == region]
            for region in scenario.regions
            if region != scenario.lost
        ]
        application = Application(clients, "app", scenario)
        application.preload()
        application.run(WARM_UP_SECONDS)
        simulated = tune(binary, scenario, nodes[0], seconds, directory)

        applications = []
        for number, setting in enumerate(simulated):
            clients[0][0].bucket(f"setting-{number}").ensure(r=setting["r"], w=setting["w"])
            applications.append(Application(clients, f"setting-{number}", scenario))
        time.sleep(SETTLE_SECONDS)
        for application in applications:
            application.preload()
        time.sleep(SETTLE_SECONDS)

        for node in nodes:
            if node.region == scenario.lost:
                node.process.kill()
        with ThreadPoolExecutor() as pool:
            runs = [pool.submit(one.run, seconds, offset=0.1 * number) for number, one in enumerate(applications)]
        return [(setting, run.result()) for setting, run in zip(simulated, runs, strict=True)]


def is_close(simulated: float, real: float) -> bool:
    return abs(simulated - real) <= max(2, 0.2 * real)


def percentile(times: list[float], share: float) -> float:
    return sorted(times)[math.ceil(share * len(times)) - 1]


def row(scenario: Scenario, simulated: Document, real: Measured, *, is_advised: bool) -> str:
    """Formats each result as `lab / real`, in bold if it misses the target."""

    def cell(text: str, meets_target: bool) -> str:
        return text if meets_target else f"**{text}**"

    cells = [scenario.name if is_advised else "", f"`{simulated['r']}`, `{simulated['w']}`"]
    pairs = [(simulated["mean_ms"]["value"], real.mean()[0])]
    for name, times in [("read_ms", real.read_ms), ("write_ms", real.write_ms)]:
        pairs += [(simulated[name][str(rank)], percentile(times, rank / 100)) for rank in (50, 99)]
    cells += [cell(f"{lab:.1f} / {measured:.1f}", is_close(lab, measured)) for lab, measured in pairs]

    share, (low, high) = real.stale_share()
    lab_low, lab_high = simulated["stale"]["ci95"]
    overlaps = low <= lab_high and lab_low <= high
    cells.append(cell(f"{100 * simulated['stale']['share']:.2f} / {100 * share:.2f}", overlaps))
    return f"| {' | '.join(cells)} |"


def objections(scenario: Scenario, results: list[tuple[Document, Measured]]) -> Iterator[str]:
    """Yields each reason why the advised setting was not the best on real nodes."""
    (_, advised), *others = results
    if len(others) < 2:
        yield "the lab has too few settings to compare"
    if advised.failed:
        yield f"{advised.failed} requests failed"
    if advised.stale_share()[1][0] > STALE_LIMIT:
        yield f"{advised.stale} of {len(advised.read_ms)} reads were stale"

    for setting, real in others:
        keeps_writes = setting["survives"]["data"] in (["region"] if scenario.lost else ["node", "region"])
        qualifies = keeps_writes and not real.failed and real.stale_share()[0] <= STALE_LIMIT
        if qualifies and real.mean()[1][1] < advised.mean()[1][0]:
            yield f"r={setting['r']} w={setting['w']} was faster, and within the limit"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--only", choices=[scenario.name for scenario in SCENARIOS])
    parser.add_argument("--seconds", type=int, default=90)
    parser.add_argument("--first-port", type=int, default=24000)
    arguments = parser.parse_args()

    print("| Cluster | R, W | Mean | Read p50 | Read p99 | Write p50 | Write p99 | Stale % |\n" + "|---" * 8 + "|")
    failures = []
    for scenario in (scenario for scenario in SCENARIOS if arguments.only in (None, scenario.name)):
        with (
            tempfile.TemporaryDirectory() as directory,
            cluster(arguments.binary, scenario, arguments.first_port, Path(directory)) as nodes,
        ):
            results = run_scenario(arguments.binary, scenario, nodes, arguments.seconds, Path(directory))

        for number, (simulated, real) in enumerate(results):
            print(row(scenario, simulated, real, is_advised=number == 0), flush=True)
        failures += [f"{scenario.name}: {objection}" for objection in objections(scenario, results)]

    if failures:
        raise SystemExit("\n".join(["the advice was wrong:", *failures]))


if __name__ == "__main__":
    main()
