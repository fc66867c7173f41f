"""Plans, which let the blocking and the asyncio client share all their logic.

A plan is a generator that performs no I/O. It yields `Send` and `Sleep` steps, and its client carries them out. The
client resumes it with the response to a `Send`, or with the error if there was none.
"""

import random
from collections.abc import Generator
from dataclasses import dataclass
from typing import TypeVar

import httpx

R = TypeVar("R")


@dataclass(frozen=True)
class Send:
    request: httpx.Request


@dataclass(frozen=True)
class Sleep:
    seconds: float


Reply = httpx.Response | httpx.RequestError | None
Plan = Generator[Send | Sleep, Reply, R]


def backoff(failures: int, cap: float = 1) -> float:
    """Returns an exponential delay with full jitter."""
    return random.uniform(0, min(cap, 0.02 * 2 ** min(failures, 16)))
