"""The Celery application of the checks, at default settings. REDIS_URL is its broker and result backend."""

import os

from celery import Celery

from recorded_job import record

app = Celery("celery_tasks", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


def divide(dividend: int, divisor: int) -> int:
    return dividend // divisor


def total(numbers: list[int]) -> int:
    return sum(numbers)


divide_task = app.task(divide)
total_task = app.task(total)
record_task = app.task(record)
