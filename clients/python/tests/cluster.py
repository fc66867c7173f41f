"""Server processes on loopback, which tests can kill and pause."""

import os
import signal
import socket
import subprocess
import time
from pathlib import Path

BINARY = os.environ["QUORATE_BINARY"]
DEADLINE = 120
"""Seconds after which a test stops waiting. Only a failing test waits this long."""


def until(condition):
    """Polls until `condition` returns something true, and returns that."""
    deadline = time.monotonic() + DEADLINE
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return result


def reserve_ports():
    """Reserves a block of ports as tests/support/ports.rs does. Returns its first port, and the socket to keep open."""
    for block in range(400):
        base = 11_000 + (os.getpid() + block) % 400 * 50
        try:
            reservation = socket.create_server(("127.0.0.1", base + 49))
        except OSError:
            continue
        try:
            for port in range(base, base + 49):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            reservation.close()
        else:
            return base, reservation
    raise RuntimeError("no block of ports is free")


def quorate(*arguments, cwd=None):
    done = subprocess.run([BINARY, *arguments], cwd=cwd, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Cluster:
    def __init__(self, directory: Path, size=3, settings=(), scheme="http", flags=(), regions=()):
        self.directory, self._settings, self._flags, self._regions = directory, settings, flags, regions
        base, self._reservation = reserve_ports()
        self.ports = [base + 8 * node for node in range(size)]
        self.endpoints = [f"{scheme}://127.0.0.1:{port}" for port in self.ports]
        self.unused_endpoint = f"http://127.0.0.1:{base + 48}"
        self._processes = {}

    def __enter__(self):
        for node in range(len(self.ports)):
            self.start(node)
        return self

    def __exit__(self, *_):
        for node in self._processes:
            self.kill(node)
        self._reservation.close()

    def start(self, node):
        port, seeds = self.ports[node], ",".join(f"127.0.0.1:{port + 2}" for port in self.ports)
        command = [BINARY, "server", f"--name=n{node + 1}", f"--data-dir=n{node + 1}", *self._flags]
        for offset, listener in enumerate(["client", "admin", "peer"]):
            command.append(f"--{listener}-listen=127.0.0.1:{port + offset}")
        for setting in [f"node.seeds={seeds}", "node.disk_reserve=64MiB", *self._settings]:
            command.append(f"--set={setting}")
        if self._regions:
            command.append(f"--set=node.region={self._regions[node]}")
        with open(self.directory / f"n{node + 1}.log", "ab") as log:
            self._processes[node] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def kill(self, node):
        self._processes[node].kill()
        self._processes[node].wait()

    def pause(self, node):
        self._processes[node].send_signal(signal.SIGSTOP)

    def resume(self, node):
        self._processes[node].send_signal(signal.SIGCONT)

    def check_running(self):
        for node, process in self._processes.items():
            assert process.poll() is None, (self.directory / f"n{node + 1}.log").read_text()
