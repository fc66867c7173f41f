"""The floor tokens of a session."""

import threading
from collections import OrderedDict

from ._process import PerProcess

LATEST = "linearizable"
"""The floor of every key in a linearizable bucket. A read that sends it gets the latest state at any level."""
_CAPACITY = 10_000


class Floors:
    """The newest tokens of the most recently used keys.

    A response's token supersedes those that its request sent. Concurrent requests therefore leave several for one key.
    """

    def __init__(self) -> None:
        self._tokens: OrderedDict[str, list[str]] = OrderedDict()
        self._mutex = PerProcess(threading.Lock)

    def get(self, key_b64: str) -> list[str]:
        with self._mutex.get():
            return self._tokens.get(key_b64, [])

    def record(self, key_b64: str, sent: list[str], received: str) -> None:
        with self._mutex.get():
            # The key is never absent in between, because another thread may fork at any point.
            others = [token for token in self._tokens.get(key_b64, []) if token not in sent and token != received]
            self._tokens[key_b64] = [*others, received]
            self._tokens.move_to_end(key_b64)
            if len(self._tokens) > _CAPACITY:
                self._tokens.popitem(last=False)

    def forget(self, key_b64: str) -> None:
        with self._mutex.get():
            self._tokens.pop(key_b64, None)
