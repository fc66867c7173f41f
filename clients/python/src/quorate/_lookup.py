"""Name lookups that a caller can stop waiting for.

`getaddrinfo` has no timeout, so it runs in a thread. Callers share a lookup, and its result for a few seconds. So
if a lookup outlasts one attempt, the next attempt benefits from it. A slow lookup also starts those of the other
endpoints, whose attempts get less time.
"""

import ipaddress
import math
import socket
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import Future

from ._http import Endpoint

_RESULT_LIFETIME = 5
_SLOW_LOOKUP = 0.1
# An address of a distant region needs this long, however many others the name has.
_MIN_CONNECT_TIME = 0.5


class Lookup:
    """The addresses of one endpoint."""

    def __init__(self, endpoint: Endpoint, of_client: Iterable["Lookup"]) -> None:
        self._endpoint = endpoint
        self._of_client = of_client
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
        if self._is_current():
            return self._result

        result = self._start()
        timer = threading.Timer(_SLOW_LOOKUP, self._start_others)
        timer.name, timer.daemon = "quorate", True
        result.add_done_callback(lambda _: timer.cancel())
        timer.start()
        return result

    def _is_current(self) -> bool:
        return time.monotonic() < self._expires_at

    def _start_others(self) -> None:
        for other in self._of_client:
            if other is not self and not other._is_current():
                other._start()

    def _start(self) -> Future[list[str]]:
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


def lookups_of(endpoints: Iterable[Endpoint]) -> dict[Endpoint, Lookup]:
    lookups: dict[Endpoint, Lookup] = {}
    for endpoint in endpoints:
        lookups[endpoint] = Lookup(endpoint, lookups.values())
    return lookups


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
