"""The plan that polls a bucket's invalidations for a near cache."""

import time
from collections.abc import Callable

from . import _wire as wire
from ._errors import RequestError
from ._failover import Nodes
from ._http import Response
from ._near_table import Epoch, Table
from ._plan import Plan, Signal, Sleep, backoff

# Seconds for which a node holds a poll. A frozen node goes unnoticed for as long.
_WAIT = 5
# The time limit of a poll beyond its wait. It covers a node that passes the poll on.
_TIMEOUT = 5
# The pause between two polls, in which the changes of a busy bucket collect into one response.
_BATCH_DELAY = 0.004
# The pause after an error that is not transient, such as a rejected token.
_REJECTED_DELAY = 10


def _decode(response: Response) -> tuple[list[str], bool, str]:
    page = response.json()
    return list(page["keys_b64"]), page["reset"], page["cursor"]


class Subscription:
    def __init__(self, nodes: Nodes, table: Table, bucket: str) -> None:
        self._nodes = nodes
        self._table = table
        self._bucket = bucket
        self.epoch = Epoch()
        self.started = Signal()
        """Set once the first poll has ended."""
        self.last_miss = time.monotonic()

    def run(self, max_staleness: float, is_closed: Callable[[], bool]) -> Plan[None]:
        """Polls until the cache is closed, or all entries of the bucket have expired."""
        cursor: str | None = None
        failures = 0
        while not is_closed() and time.monotonic() < self.last_miss + max_staleness + _WAIT:
            try:
                cursor = yield from self._poll(cursor)
                failures = 0
                pause = _BATCH_DELAY
            except RequestError as error:
                # The next response is then a reset. Until it arrives, the entries bridge the outage.
                cursor = None
                failures += 1
                pause = _BATCH_DELAY + error.retry_after + backoff(failures) if error.is_transient else _REJECTED_DELAY
            self.started.set()
            yield Sleep(pause)

    def _poll(self, cursor: str | None) -> Plan[str]:
        request = wire.Request("GET", f"/v1/buckets/{self._bucket}/invalidations", takes_timeout=False)
        if cursor:
            request.query["cursor"] = cursor
            request.wait = _WAIT
        keys, is_reset, cursor = yield from self._nodes.call(request, _decode, _TIMEOUT)
        if is_reset:
            self.epoch.is_current = False
            self.epoch = Epoch()
            self._table.count_reset()
        for key_b64 in keys:
            self._table.remove(f"{self._bucket}/{key_b64}", is_reported=True)
        return cursor
