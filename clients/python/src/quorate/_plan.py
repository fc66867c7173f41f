"""Plans, which let the blocking and the asyncio client share all their logic.

A plan is a generator that performs no I/O. It yields steps, and its client's runner carries them out. The runner
resumes it with the response to an `Exchange`, or with the reason why there was none.
"""

import random
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

from ._http import Exchange, NoResponse, Response

R = TypeVar("R")


class Signal:
    """An event for which a thread or a task can wait."""

    def __init__(self) -> None:
        self.is_set = False
        self._listeners: set[Callable[[], None]] = set()

    def set(self) -> None:
        self.is_set = True
        for listener in self._listeners.copy():
            listener()

    @contextmanager
    def notifying(self, listener: Callable[[], None]) -> Iterator[None]:
        """Calls the listener if the signal is set before or during the block."""
        self._listeners.add(listener)
        try:
            if self.is_set:
                listener()
            yield
        finally:
            self._listeners.remove(listener)


@dataclass(frozen=True)
class Sleep:
    seconds: float
    until: Signal | None = None
    """Ends the sleep early."""


@dataclass(frozen=True)
class Spawn:
    """A step that starts another plan in the background."""

    plan: "Plan[None]"
    on_end: Callable[[], None] = lambda: None
    """Called however the plan ends, even if it never starts."""


@dataclass
class Call:
    """A step that calls the application's function, and keeps its result or error."""

    function: Callable[[], Any]
    result: Any = None
    error: BaseException | None = None


Reply = Response | NoResponse | None
Plan = Generator[Exchange | Sleep | Spawn | Call, Reply, R]


def backoff(failures: int, cap: float = 1) -> float:
    """Returns an exponential delay with full jitter."""
    return random.uniform(0, min(cap, 0.02 * 2 ** min(failures, 16)))
