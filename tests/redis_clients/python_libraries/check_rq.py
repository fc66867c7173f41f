"""Checks RQ with the producer, the worker and a monitor on the three ports in the arguments."""

import operator
import sys
import time

from redis import Redis
from rq import Queue, Worker
from rq.command import send_stop_job_command
from rq.job import Job, JobStatus
from rq.results import Result

from harness import TIMEOUT, expect, url, wait_until, worker


def result_of(job: Job) -> Result:
    """Blocks on the job's result stream."""
    result = job.latest_result(timeout=TIMEOUT)
    if result is None:
        raise TimeoutError(f"{job.description} has no result")
    return result


def main(producer_port: str, worker_port: str, monitor_port: str) -> None:
    queue = Queue(connection=Redis.from_url(url(producer_port)))
    monitor = Redis.from_url(url(monitor_port))
    queued_early = queue.enqueue(operator.floordiv, 84, 2)
    with worker(worker_port, "rq.cli", "worker", "--url", url(worker_port), "--name", "check"):
        expect(result_of(queued_early).return_value, 42)

        first = queue.enqueue(operator.floordiv, 21, 3)
        second = queue.enqueue(operator.floordiv, 10, 2, depends_on=first)
        expect([result_of(job).return_value for job in (first, second)], [7, 5])

        failing = queue.enqueue(operator.floordiv, 1, 0)
        expect(result_of(failing).type, Result.Type.FAILED)
        failed = Queue(connection=monitor).failed_job_registry
        wait_until("the job is in the failed registry", lambda: failed.get_job_ids() == [failing.id])

        expect([found.name for found in Worker.all(connection=monitor)], ["check"])

        endless = queue.enqueue(time.sleep, 2 * TIMEOUT)
        wait_until("the job has started", lambda: endless.get_status() == JobStatus.STARTED)
        # Commands reach the worker through pub/sub.
        send_stop_job_command(monitor, endless.id)
        wait_until("the job is stopped", lambda: endless.get_status() == JobStatus.STOPPED)


if __name__ == "__main__":
    main(*sys.argv[1:4])
