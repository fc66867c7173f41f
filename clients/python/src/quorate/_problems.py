"""The failures that `get_or_load` reports instead of raising them."""

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from ._operations import Key

CacheProblemKind = Literal["read_failed", "undecodable", "not_stored", "slow_load", "settings_lost"]

_LOG = logging.getLogger("quorate")
# The shortest time between two warnings of one kind.
_LOG_INTERVAL = 10


@dataclass(frozen=True)
class CacheProblem:
    """A failure of a cache that the caller did not get as an error."""

    kind: CacheProblemKind
    bucket: str
    key: Key | None
    """`None` if the problem concerns the whole bucket."""
    cause: Exception


class Reporter:
    """Passes problems to the application's hook, or else to the log."""

    def __init__(self, hook: Callable[[CacheProblem], None] | None) -> None:
        if hook is not None and not callable(hook):
            raise TypeError(f"on_cache_problem must be a function that takes a CacheProblem, got {hook!r}")
        self._hook = hook or self._log
        self._quiet_until: dict[CacheProblemKind, float] = {}

    def report(self, problem: CacheProblem) -> None:
        try:
            self._hook(problem)
        except Exception:
            _LOG.exception("on_cache_problem failed")

    def _log(self, problem: CacheProblem) -> None:
        now = time.monotonic()
        if now >= self._quiet_until.get(problem.kind, now):
            self._quiet_until[problem.kind] = now + _LOG_INTERVAL
            _LOG.warning("%s in bucket %s: %s", problem.kind, problem.bucket, problem.cause)
