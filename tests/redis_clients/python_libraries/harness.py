"""Process control and assertions shared by the checks in this directory."""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

TIMEOUT = 60


def url(port: str) -> str:
    return f"redis://127.0.0.1:{port}/0"


def expect(got: object, wanted: object) -> None:
    if got != wanted:
        raise AssertionError(f"expected {wanted!r}, got {got!r}")


def wait_until(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {description}")
        time.sleep(0.05)


@contextmanager
def worker(port: str, module: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a Python module with REDIS_URL set to the port, and prints its output if the block fails."""
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", module, *arguments],
            env={**os.environ, "REDIS_URL": url(port)},
            stdout=log,
            stderr=log,
            process_group=0,
        )
        try:
            yield process
        except BaseException:
            log.seek(0)
            print(f"output of {module}:\n{log.read()}", file=sys.stderr)
            raise
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
