"""Runs the scenarios through each client that is named, against one cluster. `scripts/test clients` starts this."""

import argparse
import json
import shlex
import sys
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace

import scenarios
from cases import CLIENTS, SCENARIOS, Case, Scenario
from drivers import CommandDriver, Driver, LibraryDriver
from nodes import Nodes

# The cases mostly wait for the far node. With more at once, it would catch up before a client's next request. A failure
# says nothing if a node was considered down meanwhile, so such cases run again with the next of these numbers.
CONCURRENT_CASES = (48, 16, 4, 1)
SHOWN_FAILURES = 30


@dataclass(frozen=True)
class Run:
    scenario: Scenario
    client: str
    bucket: str
    key: str


def plan(chosen: list[Scenario], clients: list[str]) -> list[Run]:
    """Gives each case a key. Cases with equal settings share a bucket, unless they run alone."""
    buckets: dict[str, str] = {}
    runs: list[Run] = []
    for scenario in chosen:
        for client in filter(clients.__contains__, scenario.clients):
            key = f"case-{len(runs)}"
            bucket = key if scenario.is_alone else buckets.setdefault(json.dumps(scenario.settings), key)
            runs.append(Run(scenario, client, bucket, key))
    return runs


def run_all(runs: list[Run], server: str, commands: dict[str, str]) -> list[tuple[Run, str | None]]:
    """Returns each case with its failure, if any."""

    def start(client: str) -> Driver:
        return CommandDriver(commands[client]) if client == "cli" else LibraryDriver(shlex.split(commands[client]))

    def attempt(run: Run) -> str | None:
        with ExitStack() as own:
            driver = own.enter_context(closing(start(run.client))) if run.scenario.is_alone else drivers[run.client]
            try:
                run.scenario.function(Case(run.client, driver, nodes, run.bucket, run.key), **run.scenario.arguments)
            except Exception as error:
                frames = traceback.extract_tb(error.__traceback__)
                lines = [frame.lineno for frame in frames if frame.filename == scenarios.__file__]
                return f"line {lines[0] if lines else '?'}: {error!r}"
            return None

    def attempt_while_up(run: Run) -> str | None:
        nodes.wait_until_up()
        return attempt(run)

    def run_lagging(indexes: list[int]) -> None:
        for workers in CONCURRENT_CASES:
            outages = nodes.wait_until_up()
            with ThreadPoolExecutor(workers) as pool:
                renamed = (replace(runs[index], key=f"{runs[index].key}.{workers}") for index in indexes)
                failures.update(zip(indexes, pool.map(attempt_while_up, renamed), strict=True))

            indexes = [index for index in indexes if failures[index]]
            if not indexes or nodes.outages() == outages:
                return
            print(f"note: the machine is busy, and {len(indexes)} cases failed while a node was considered down")

    failures: dict[int, str | None] = {}
    with ExitStack() as stack:
        nodes = stack.enter_context(Nodes(server))
        drivers = {client: stack.enter_context(closing(start(client))) for client in commands}
        for bucket, settings in {run.bucket: run.scenario.settings for run in runs if run.scenario.settings}.items():
            if "backing" in settings:
                nodes.configure(settings["backing"], {"mode": "siblings"})
            nodes.configure(bucket, settings)

        nodes.slow_far()
        run_lagging([index for index, run in enumerate(runs) if not run.scenario.is_cut])

        nodes.cut_off_far()
        cut = {index: run for index, run in enumerate(runs) if run.scenario.is_cut}
        with ThreadPoolExecutor(CONCURRENT_CASES[0]) as pool:
            failures.update(zip(cut, pool.map(attempt, cut.values()), strict=True))
    return [(run, failures[index]) for index, run in enumerate(runs)]


def report(results: list[tuple[Run, str | None]]) -> None:
    failures = [(run, failure) for run, failure in results if failure]
    for run, failure in failures[-SHOWN_FAILURES:]:
        print(f"FAILED {run.client}: {run.scenario}\n  {failure}")

    total = Counter((run.scenario.topic, run.client) for run, _ in results)
    failed = Counter((run.scenario.topic, run.client) for run, _ in failures)
    print(f"{'passed':10}", *(f"{client:>12}" for client in CLIENTS))
    for topic in dict.fromkeys(topic for topic, _ in total):
        cells = ((total[topic, client], failed[topic, client]) for client in CLIENTS)
        print(f"{topic:10}", *(f"{f'{count - bad} of {count}' if count else '-':>12}" for count, bad in cells))
    print(f"test result: {len(results) - len(failures)} passed; {len(failures)} failed; 0 ignored")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the binary of the nodes")
    parser.add_argument("--basic", action="store_true", help="run only the scenarios of the basic tier")
    parser.add_argument("--only", default="", help="run only the scenarios whose description contains this text")
    for client in CLIENTS:
        parser.add_argument(f"--{client}", help="the binary" if client == "cli" else "the command of the driver")
    arguments = parser.parse_args()

    commands = {client: command for client in CLIENTS if (command := getattr(arguments, client))}
    chosen = [it for it in SCENARIOS if arguments.only in str(it) and (it.is_basic or not arguments.basic)]
    results = run_all(plan(chosen, list(commands)), arguments.server, commands)
    report(results)
    sys.exit(not results or any(failure for _, failure in results))


main()
