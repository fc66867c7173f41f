"""Sweeps R and W against a cluster, and plots latency and stale reads. Needs matplotlib.

Each sample writes a new key through the first node, and at once reads it through one of the others. The read is stale
if it finds no value. The keys expire after ten minutes.
"""

import argparse
import itertools
import statistics
import sys
import time
import uuid
from contextlib import ExitStack
from dataclasses import dataclass

from matplotlib.figure import Figure

from quorate import Client, RequestError


@dataclass
class Point:
    r: int
    w: int
    read_ms: float
    write_ms: float
    stale_percent: float


def measure(writer, readers, r, w, samples):
    reads, writes, stale = [], [], 0
    for reader in itertools.islice(itertools.cycle(readers), samples):
        key = uuid.uuid4().hex
        started = time.perf_counter()
        writer.put(key, b"value", w=w, blind=True)
        written = time.perf_counter()
        stale += not reader.get(key, r=r).exists
        reads.append(time.perf_counter() - written)
        writes.append(written - started)
    return Point(r, w, 1000 * statistics.mean(reads), 1000 * statistics.mean(writes), 100 * stale / samples)


def plot(points, path):
    figure = Figure(figsize=(9, 6), layout="constrained")
    latency, staleness = figure.subplots(2, sharex=True)
    labels = [f"R={point.r}\nW={point.w}" for point in points]
    writes = [point.write_ms for point in points]
    latency.bar(labels, writes, label="Write")
    latency.bar(labels, [point.read_ms for point in points], bottom=writes, label="Read")
    latency.set_ylabel("Mean latency (ms)")
    latency.legend()
    staleness.bar_label(staleness.bar(labels, [point.stale_percent for point in points], color="tab:red"), fmt="%.0f")
    staleness.set(ylabel="Stale reads (%)", ylim=(0, 110))
    figure.savefig(path)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("endpoints", help="the nodes' URLs, separated by commas")
    parser.add_argument("--bucket", default="sweep", help="a bucket with mode=siblings (default: %(default)s)")
    parser.add_argument("--n", type=int, help="set its replication factor, which is otherwise taken to be 3")
    parser.add_argument("--samples", type=int, default=100, help="for each R and W (default: %(default)s)")
    parser.add_argument("--output", default="sweep.svg", help="the plot's file (default: %(default)s)")
    arguments = parser.parse_args()
    endpoints = arguments.endpoints.split(",")
    if len(endpoints) < 2 or arguments.samples < 1 or (arguments.n is not None and arguments.n < 1):
        parser.error("give at least two endpoints, and positive numbers for --samples and --n")

    points = []
    with ExitStack() as stack:
        # One client for each node, so that no request fails over to another.
        clients = [stack.enter_context(Client(endpoint, timeout=30)) for endpoint in endpoints]
        writer, *readers = [client.bucket(arguments.bucket, ttl=600) for client in clients]
        try:
            writer.ensure(mode="siblings", n=arguments.n)
        except RequestError as error:
            sys.exit(f"cannot set up {arguments.bucket}: {error}")
        print("R  W  read ms  write ms  stale %")
        for r, w in itertools.product(range(1, (arguments.n or 3) + 1), repeat=2):
            try:
                point = measure(writer, readers, r, w, arguments.samples)
            except RequestError as error:
                sys.exit(f"R={r} W={w}: {error}")
            print(f"{r}  {w}  {point.read_ms:7.1f}  {point.write_ms:8.1f}  {point.stale_percent:7.1f}")
            points.append(point)
    plot(points, arguments.output)


if __name__ == "__main__":
    main()
