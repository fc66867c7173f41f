"""State that a forked child must not share with its parent."""

import os
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def this_process() -> tuple[int, int]:
    """Returns a value that differs from those of this process's ancestors.

    Neither part suffices: a process can get the ID of an ancestor that has ended, and a fork from C may skip the hook.
    """
    return os.getpid(), _forks


class PerProcess(Generic[T]):
    """A value that each forked process creates again at its first use.

    A child keeps its ancestors' values without touching them. To close one could wait for a mutex whose thread the
    child lacks, end a TLS session, or remove a socket from the parent's event loop.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values = {this_process(): create()}

    def get(self) -> T:
        process = this_process()
        if process not in self._values:
            # Racing threads all get the first value. A mutex here could itself be inherited while locked.
            self._values.setdefault(process, self._create())
        return self._values[process]
