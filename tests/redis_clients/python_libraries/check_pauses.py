"""Checks that Celery and RQ workers survive pauses of other nodes, and run each job once.

The producer uses the first port and the worker the second. QUORATE_SERVER_PIDS has the nodes' processes in the order
of their ports, or one redis-server, which every pause then stops.
"""

import os
import signal
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from subprocess import Popen
from typing import Any

from redis import Redis
from rq import Queue

from check_rq import result_of
from harness import TIMEOUT, expect, run_check, url, wait_until, worker
from recorded_job import record

# A pause is the indexes of the nodes that stop, and its length in seconds.
Pause = tuple[list[int], int]
OTHER_NODES: list[Pause] = [([0], 3), ([2], 3)]
QUORUM: list[Pause] = [([0, 2], 5)]
JOBS_PER_PAUSE = 100


def pause(nodes: list[int], seconds: int) -> None:
    servers = [int(pid) for pid in os.environ["QUORATE_SERVER_PIDS"].split()]
    pids = {servers[node % len(servers)] for node in nodes}
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(seconds)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def check_worker(
    pauses: list[Pause],
    running_worker: AbstractContextManager[Popen[bytes]],
    submit: Callable[[str, int], Any],
    value_of: Callable[[Any], object],
) -> None:
    """Makes each pause while the worker is busy, and again while it waits for a job."""
    count = JOBS_PER_PAUSE * len(pauses)
    with tempfile.NamedTemporaryFile() as file:
        jobs = [submit(file.name, number) for number in range(count)]

        def runs() -> list[int]:
            return sorted(map(int, Path(file.name).read_text().split()))

        with running_worker as process:

            def wait_for_runs(wanted: int) -> None:
                wait_until(f"{wanted} jobs have run", lambda: len(runs()) >= wanted, process)

            for nodes, seconds in pauses:
                wait_for_runs(len(runs()) + 10)
                if len(runs()) == count:
                    raise AssertionError("the worker finished before the pause")
                pause(nodes, seconds)
            wait_for_runs(count)
            expect([value_of(job) for job in jobs], list(range(count)))

            for number, (nodes, seconds) in enumerate(pauses, count):
                pause(nodes, seconds)
                job = submit(file.name, number)
                wait_for_runs(number + 1)
                expect(value_of(job), number)
            expect(runs(), list(range(count + len(pauses))))
            expect(process.poll(), None)


def check_celery(pauses: list[Pause], producer_port: str, worker_port: str) -> None:
    os.environ["REDIS_URL"] = url(producer_port)
    from celery_tasks import record_task

    # The default of one process per core could finish the jobs before the pause.
    running_worker = worker(worker_port, "celery", "--app", "celery_tasks", "worker", "--concurrency", "2")
    check_worker(pauses, running_worker, record_task.delay, lambda result: result.get(TIMEOUT))


def check_rq(pauses: list[Pause], producer_port: str, worker_port: str) -> None:
    queue = Queue(connection=Redis.from_url(url(producer_port)))
    running_worker = worker(worker_port, "rq.cli", "worker", "--url", url(worker_port))
    check_worker(pauses, running_worker, partial(queue.enqueue, record), lambda job: result_of(job).return_value)


def celery_other_node(*ports: str) -> None:
    check_celery(OTHER_NODES, *ports[:2])


def celery_no_quorum(*ports: str) -> None:
    check_celery(QUORUM, *ports[:2])


def rq_other_node(*ports: str) -> None:
    check_rq(OTHER_NODES, *ports[:2])


def rq_no_quorum(*ports: str) -> None:
    check_rq(QUORUM, *ports[:2])


if __name__ == "__main__":
    run_check(celery_other_node, celery_no_quorum, rq_other_node, rq_no_quorum)
