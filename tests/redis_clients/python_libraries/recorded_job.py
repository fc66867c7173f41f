"""A job for Celery and RQ whose runs can be counted without asking the server."""

import time


def record(path: str, number: int) -> int:
    """Appends the number to a file, slowly enough that a queue of these jobs keeps a worker busy."""
    time.sleep(0.05)
    with open(path, "a") as file:
        print(number, file=file)
    return number
