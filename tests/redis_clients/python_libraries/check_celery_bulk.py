"""Checks Celery's bulk, cleanup and dashboard calls, with the producer, the worker and a dashboard on three ports."""

import os
from typing import Any

from celery import Celery, chord, group

from harness import BULK_SIZE, TIMEOUT, WORK_SIZE, expect, run_check, url, wait_until, worker

WORKER_NAME = "check@localhost"
WORKER = ("celery", "--app", "celery_tasks", "worker", "--hostname", WORKER_NAME)


def divisions(producer_port: str, count: int) -> Any:
    """Returns a group of tasks whose results are counted from 0."""
    os.environ["REDIS_URL"] = url(producer_port)
    from celery_tasks import divide_task

    return group([divide_task.s(10 * number, 10) for number in range(count)])


def open_dashboard(port: str) -> Any:
    return Celery(broker=url(port), backend=url(port), set_as_current=False)


def queue_length(app: Any) -> int:
    with app.connection_for_read() as connection:
        return int(connection.default_channel.queue_declare("celery").message_count)


def purge(producer_port: str, _worker_port: str, dashboard_port: str) -> None:
    results = divisions(producer_port, BULK_SIZE).delay()
    results.save()
    dashboard = open_dashboard(dashboard_port)
    expect([found.id for found in dashboard.GroupResult.restore(results.id)], [result.id for result in results])
    expect(queue_length(dashboard), BULK_SIZE)
    expect(dashboard.control.purge(), BULK_SIZE)
    expect(queue_length(dashboard), 0)


def inspect_scheduled(producer_port: str, worker_port: str, dashboard_port: str) -> None:
    """A worker holds delayed tasks in memory, and lists them all in one list element, which must fit max_value."""
    count = min(BULK_SIZE, 1500)
    results = divisions(producer_port, count).apply_async(countdown=1800)
    dashboard = open_dashboard(dashboard_port)
    inspect = dashboard.control.inspect([WORKER_NAME], timeout=TIMEOUT)
    with worker(worker_port, *WORKER) as process:
        wait_until("the worker has taken the tasks", lambda: queue_length(dashboard) == 0, process)
        wait_until("the worker has scheduled them", lambda: len(inspect.scheduled()[WORKER_NAME]) == count, process)
        expect({task["request"]["id"] for task in inspect.scheduled()[WORKER_NAME]}, {result.id for result in results})
        expect(inspect.active(), {WORKER_NAME: []})


def chord_and_forget(producer_port: str, worker_port: str, dashboard_port: str) -> None:
    header = divisions(producer_port, WORK_SIZE)
    from celery_tasks import divide_task, total_task

    total = chord(header)(total_task.s())
    parts = list(total.parent)
    dashboard = open_dashboard(dashboard_port)
    with worker(worker_port, *WORKER):
        expect(total.get(TIMEOUT), sum(range(WORK_SIZE)))
        expect(total.parent.get(TIMEOUT), list(range(WORK_SIZE)))
        statistics = dashboard.control.inspect([WORKER_NAME], timeout=TIMEOUT).stats()
        expect(statistics[WORKER_NAME]["total"], {divide_task.name: WORK_SIZE, total_task.name: 1})
    total.parent.forget()
    expect({dashboard.AsyncResult(part.id).state for part in parts}, {"PENDING"})


if __name__ == "__main__":
    run_check(purge, inspect_scheduled, chord_and_forget)
