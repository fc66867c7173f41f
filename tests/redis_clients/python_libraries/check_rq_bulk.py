"""Checks RQ's bulk, cleanup and dashboard calls, with the producer, the worker and a dashboard on three ports."""

import operator
import time
from datetime import timedelta

from redis import Redis
from rq import Queue, Worker
from rq.job import Job

from harness import BULK_SIZE, WORK_SIZE, expect, run_check, url, wait_until, worker


def open_queue(port: str) -> Queue:
    return Queue(connection=Redis.from_url(url(port)))


def enqueue(port: str, count: int) -> list[str]:
    """Enqueues jobs whose results are counted from 0, and returns their IDs."""
    jobs = [Queue.prepare_data(operator.floordiv, (10 * number, 10)) for number in range(count)]
    return [job.id for job in open_queue(port).enqueue_many(jobs)]


def enqueue_and_list(producer_port: str, _worker_port: str, dashboard_port: str) -> None:
    ids = enqueue(producer_port, BULK_SIZE)
    queue = open_queue(dashboard_port)
    expect([(found.name, found.count) for found in Queue.all(queue.connection)], [("default", BULK_SIZE)])
    expect(queue.job_ids, ids)
    jobs = Job.fetch_many(ids, queue.connection)
    expect([job and job.args for job in jobs], [(10 * number, 10) for number in range(BULK_SIZE)])


def empty(producer_port: str, _worker_port: str, dashboard_port: str) -> None:
    enqueue(producer_port, BULK_SIZE)
    queue = open_queue(dashboard_port)
    expect(queue.empty(), BULK_SIZE)
    expect(queue.count, 0)
    expect(queue.connection.keys("rq:job:*"), [])


def scheduled_registry(producer_port: str, _worker_port: str, dashboard_port: str) -> None:
    queue = open_queue(producer_port)
    with queue.connection.pipeline() as pipeline:
        ids = {queue.enqueue_in(timedelta(hours=1), time.time, pipeline=pipeline).id for _ in range(BULK_SIZE)}
        pipeline.execute()
    registry = open_queue(dashboard_port).scheduled_job_registry
    expect(registry.count, BULK_SIZE)
    expect(set(registry.get_job_ids()), ids)
    with registry.connection.pipeline() as pipeline:
        for job_id in ids:
            registry.remove(job_id, pipeline)
        expect(pipeline.execute(), [1] * BULK_SIZE)
    expect(queue.scheduled_job_registry.count, 0)


def failed_registry(producer_port: str, _worker_port: str, dashboard_port: str) -> None:
    queue = open_queue(producer_port)
    jobs = [queue.create_job(time.time) for _ in range(BULK_SIZE)]
    with queue.connection.pipeline() as pipeline:
        for job in jobs:
            queue.failed_job_registry.add(job, ttl=3600, pipeline=pipeline)
        pipeline.execute()
    registry = open_queue(dashboard_port).failed_job_registry
    expect(set(registry.get_job_ids()), {job.id for job in jobs})
    registry.cleanup(time.time() + 7200)
    expect(queue.failed_job_registry.count, 0)


def finished_registry(producer_port: str, worker_port: str, dashboard_port: str) -> None:
    ids = enqueue(producer_port, WORK_SIZE)
    queue = open_queue(dashboard_port)
    with worker(worker_port, "rq.cli", "worker", "--url", url(worker_port)) as process:
        wait_until("the jobs have run", lambda: queue.finished_job_registry.count == WORK_SIZE, process)
        expect([found.successful_job_count for found in Worker.all(queue=queue)], [WORK_SIZE])
    expect([job and job.return_value() for job in Job.fetch_many(ids, queue.connection)], list(range(WORK_SIZE)))
    expect((queue.count, queue.started_job_registry.count, queue.failed_job_registry.count), (0, 0, 0))


if __name__ == "__main__":
    run_check(enqueue_and_list, empty, scheduled_registry, failed_registry, finished_registry)
