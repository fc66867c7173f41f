"""Process control and assertions shared by the checks in this directory."""

import os
import reprlib
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

TIMEOUT = 300
# The number of jobs or keys in a bulk, cleanup or dashboard call.
BULK_SIZE = int(os.environ.get("QUORATE_BULK_SIZE", "5000"))
# The number of jobs that a worker runs.
WORK_SIZE = 300


def url(port: str) -> str:
    return f"redis://127.0.0.1:{port}/0"


def expect(got: object, wanted: object) -> None:
    if got != wanted:
        raise AssertionError(f"expected {reprlib.repr(wanted)}, got {reprlib.repr(got)}")


def wait_until(
    description: str, condition: Callable[[], object], process: subprocess.Popen[bytes] | None = None
) -> None:
    """Polls a condition until it is true. Fails at once if the process exits."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if process and process.poll() is not None:
            raise AssertionError(f"the worker exited with status {process.returncode}")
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
            print(f"output of {module}:\n{''.join(log.readlines()[-100:])}", file=sys.stderr)
            raise
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def run_check(*checks: Callable[..., None]) -> None:
    """Runs the check that the first argument names on the ports that follow. Without arguments, lists the names."""
    by_name = {check.__name__: check for check in checks}
    if len(sys.argv) == 1:
        print(*by_name, sep="\n")
    else:
        by_name[sys.argv[1]](*sys.argv[2:])
