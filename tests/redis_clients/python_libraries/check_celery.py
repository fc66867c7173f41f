"""Checks Celery with the producer on the first port in the arguments and the worker on the second."""

import os
import sys

from celery import chord

from harness import TIMEOUT, expect, url, wait_until, worker


def main(producer_port: str, worker_port: str) -> None:
    os.environ["REDIS_URL"] = url(producer_port)
    from celery_tasks import app, divide_task, total_task

    queued_early = divide_task.delay(84, 2)
    with worker(worker_port, "celery", "--app", "celery_tasks", "worker", "--hostname", "check@localhost"):
        expect(queued_early.get(TIMEOUT), 42)
        expect(divide_task.delay(21, 3).get(TIMEOUT), 7)
        expect(divide_task.apply_async((10, 2), countdown=0.2).get(TIMEOUT), 5)
        expect(type(divide_task.delay(1, 0).get(TIMEOUT, propagate=False)), ZeroDivisionError)
        expect(chord(divide_task.s(10 * number, 10) for number in range(10))(total_task.s()).get(TIMEOUT), 45)
        # Remote control is broadcast to a pattern subscription.
        wait_until("the worker answers a ping", lambda: app.control.ping() == [{"check@localhost": {"ok": "pong"}}])


if __name__ == "__main__":
    main(*sys.argv[1:3])
