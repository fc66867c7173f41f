"""Name lookups that a caller can stop waiting for.

`getaddrinfo` has no timeout, so it runs in a thread. Callers share a lookup, and its result for a few seconds. So
if a lookup outlasts one attempt, the next attempt benefits from it.
"""

import ipaddress
import math
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future

from ._http import Endpoint

_RESULT_LIFETIME = 5
# An address of a distant region needs this long, however many others the name has.
_MIN_CONNECT_TIME = 0.5


class Lookup:
    """The addresses of one endpoint."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._result: Future[list[str]] = Future()
        self._expires_at = 0.0
        try:
            ipaddress.ip_address(endpoint.host)
        except ValueError:
            return
        self._result.set_result([endpoint.host])
        self._expires_at = math.inf

    def addresses(self) -> Future[list[str]]:
        """Returns the current lookup, or starts one. Racing threads may each start their own."""
        if time.monotonic() < self._expires_at:
            return self._result

        result: Future[list[str]] = Future()
        # One caller's timeout must not cancel it for the others.
        result.set_running_or_notify_cancel()
        self._result, self._expires_at = result, math.inf
        try:
            threading.Thread(target=self._look_up, args=[result], name="quorate", daemon=True).start()
        except RuntimeError:
            self._expires_at = 0
            raise
        return result

    def _look_up(self, result: Future[list[str]]) -> None:
        try:
            found = socket.getaddrinfo(self._endpoint.host, self._endpoint.port, type=socket.SOCK_STREAM)
        except Exception as error:
            self._expires_at = 0
            result.set_exception(error)
        else:
            self._expires_at = time.monotonic() + _RESULT_LIFETIME
            result.set_result(list(dict.fromkeys(str(address[0]) for *_, address in found)))


def with_time_limits(addresses: list[str], deadline: float) -> Iterator[tuple[str, float]]:
    """Yields each address with its share of the time left, so that a silent one leaves time for the rest."""
    for index, address in enumerate(addresses):
        left = time_left(deadline)
        yield address, min(max(left / (len(addresses) - index), _MIN_CONNECT_TIME), left)


def time_left(deadline: float) -> float:
    """Returns a positive number of seconds, or raises `TimeoutError`."""
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left
