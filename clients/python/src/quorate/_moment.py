"""Time that includes a sleep of the machine.

The monotonic clock may stand still during a sleep, and the wall clock can be set back. A bound on an age therefore
uses whichever has advanced more.
"""

import time
from typing import NamedTuple, Self


class Moment(NamedTuple):
    """A reading of both clocks."""

    monotonic: float
    wall: float

    @classmethod
    def now(cls) -> Self:
        return cls(time.monotonic(), time.time())

    def since(self, earlier: "Moment") -> float:
        return max(self.monotonic - earlier.monotonic, self.wall - earlier.wall)

    def elapsed(self) -> float:
        return self.now().since(self)
