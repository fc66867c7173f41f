"""Checks Dramatiq's bulk and cleanup calls, with the producer, the worker and a dashboard on three ports."""

import os

from dramatiq import group
from dramatiq.brokers.redis import RedisBroker

from harness import BULK_SIZE, TIMEOUT, WORK_SIZE, expect, run_check, url, worker

QUEUE = "default"


def divisions(producer_port: str, count: int) -> group:
    """Returns a group of messages whose results are counted from 0."""
    os.environ["REDIS_URL"] = url(producer_port)
    from dramatiq_actors import divide

    return group([divide.message(10 * number, 10) for number in range(count)])


def check_flush(producer_port: str, dashboard_port: str, delay: int | None) -> None:
    divisions(producer_port, BULK_SIZE).run(delay=delay)
    dashboard = RedisBroker(url=url(dashboard_port))
    expect(dashboard.do_qsize(QUEUE), BULK_SIZE)
    dashboard.flush(QUEUE)
    expect(dashboard.do_qsize(QUEUE), 0)
    expect(dashboard.client.keys(f"dramatiq:{QUEUE}*"), [])


def flush(producer_port: str, _worker_port: str, dashboard_port: str) -> None:
    check_flush(producer_port, dashboard_port, delay=None)


def flush_delayed(producer_port: str, _worker_port: str, dashboard_port: str) -> None:
    check_flush(producer_port, dashboard_port, delay=3_600_000)


def group_results(producer_port: str, worker_port: str, dashboard_port: str) -> None:
    messages = divisions(producer_port, WORK_SIZE).run()
    with worker(worker_port, "dramatiq", "dramatiq_actors"):
        expect(list(messages.get_results(block=True, timeout=TIMEOUT * 1000)), list(range(WORK_SIZE)))
        expect(messages.completed_count, WORK_SIZE)
        # This raises an error unless every message is acknowledged.
        RedisBroker(url=url(dashboard_port)).join(QUEUE, timeout=TIMEOUT * 1000)


if __name__ == "__main__":
    run_check(flush, flush_delayed, group_results)
