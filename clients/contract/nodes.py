"""The cluster of the scenarios: three nodes in one region, and one in another, whose links are slow or cut."""

import itertools
import json
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from subprocess import PIPE
from typing import Any, Self

import httpx
from drivers import DEADLINE, run_command

NEAR, FAR = frozenset({"n1", "n2", "n3"}), frozenset({"n4"})
"""The regions. Each node is a replica of every key."""


def quorums(level: str, region: frozenset[str]) -> list[set[str]]:
    """Returns the smallest sets of replicas that satisfy a level for a request in this region."""

    def choose(count: int, nodes: frozenset[str]) -> list[set[str]]:
        return [set(chosen) for chosen in itertools.combinations(nodes, count)]

    match level:
        case "local_one":
            return choose(1, region)
        case "local_quorum":
            return choose(len(region) // 2 + 1, region)
        case "each_quorum":
            return [near | FAR for near in choose(2, NEAR)]
        case _:
            return choose({"any": 1, "one": 1, "two": 2, "quorum": 3, "all": 4}[level], NEAR | FAR)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def _reserve_ports(stack: ExitStack) -> int:
    """Reserves a block of ports as tests/support/ports.rs does, and returns the first."""
    for block in range(400):
        base = 11_000 + (os.getpid() + block) % 400 * 50
        with suppress(OSError), ExitStack() as reservation:
            reservation.enter_context(socket.create_server(("127.0.0.1", base + 49)))
            for port in range(base, base + 49):
                socket.create_server(("127.0.0.1", port)).close()
            stack.push(reservation.pop_all())
            return base
    raise RuntimeError("no block of ports is free")


class Nodes:
    def __init__(self, binary: str) -> None:
        self._binary = binary
        self._stack = ExitStack()
        self._log: list[str] = []
        self._ended_outages = 0
        self._waiting = threading.Lock()
        base = _reserve_ports(self._stack)
        self._command = [binary, "dev", f"--regions=near={len(NEAR)},far={len(FAR)}", f"--base-port={base}"]
        self.near, self.far = f"http://127.0.0.1:{base}", f"http://127.0.0.1:{base + 10 * len(NEAR)}"
        self.http = httpx.Client(timeout=DEADLINE, trust_env=False, limits=httpx.Limits(max_connections=None))

    def __enter__(self) -> Self:
        process = self._stack.enter_context(subprocess.Popen(self._command, stdout=PIPE, stderr=PIPE, text=True))
        reader = threading.Thread(target=self._log.extend, args=[process.stderr], daemon=True)
        reader.start()
        # These run in reverse order, and before Popen closes the pipe that the reader uses.
        self._stack.callback(reader.join)
        self._stack.callback(process.terminate)
        if not any("quorate where" in line for line in process.stdout or []):
            reader.join()
            raise RuntimeError(f"the nodes have not started: {''.join(self._log)}")
        return self

    def __exit__(self, *_: object) -> None:
        self.http.close()
        self._stack.close()

    def run(self, *words: str) -> str:
        return run_command(self._binary, self.near, *words)

    def configure(self, bucket: str, settings: dict[str, Any]) -> None:
        words = (f"{name}={json.dumps(value).strip(chr(34))}" for name, value in settings.items())
        self.run("bucket", "set", bucket, *words, "--wait=60s")

    def outages(self) -> int:
        """Returns how often a node has considered another one down. On a busy machine, the lag is enough for that."""
        return sum("a member is down" in line for line in self._log)

    def wait_until_up(self) -> int:
        """Waits for the end of any outage, and returns the number of those that have ended."""

        def reads_all(node: str) -> bool:
            return self.http.get(f"{node}/v1/kv/probe/key?r=all").status_code == httpx.codes.NOT_FOUND

        with self._waiting:
            while (outages := self.outages()) != self._ended_outages:
                until(lambda: reads_all(self.near) and reads_all(self.far))
                self._ended_outages = outages
            return outages

    def slow_far(self) -> None:
        # With a longer delay, the others would consider the node down.
        self.run("fault", "slow", *FAR, "--by=100ms")

    def cut_off_far(self) -> None:
        self.run("fault", "cut", *FAR)
        until(lambda: "down" in self.run("members"))
