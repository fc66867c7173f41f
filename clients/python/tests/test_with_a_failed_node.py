"""A near cache whose node is frozen or killed. Like the other tests with faults, this runs last."""

import os
from contextlib import suppress

import pytest
from cluster import until
from test_near_cache import NEAR, is_hit

from quorate import JSON, Client, RequestError

# Noticing a frozen node takes a whole poll, so only a full run waits for that.
FAULTS = [("kill", "start")] + [("pause", "resume")] * (os.environ.get("QUORATE_FULL") == "1")


@pytest.mark.parametrize(("fail", "heal"), FAULTS)
def test_a_near_caches_subscription_moves_on_from_a_failed_node(cluster, key, fail, heal, monkeypatch):
    monkeypatch.setattr("quorate._subscription._WAIT", 1)

    def shows(value):
        with suppress(RequestError):
            return bucket.get(key).value == value

    def put(value):
        with suppress(RequestError):
            return writer.bucket("plain", JSON).put(key, value)

    with Client(cluster.endpoints, near_cache=NEAR) as client, Client(cluster.endpoints[1], timeout=60) as writer:
        bucket = client.bucket("plain", JSON, r="one")
        until(lambda: is_hit(client, lambda: shows(None)))
        getattr(cluster, fail)(0)
        try:
            for value in (1, 2):
                until(lambda value=value: put(value))
                until(lambda value=value: shows(value) and is_hit(client, lambda: shows(value)))
        finally:
            getattr(cluster, heal)(0)
            cluster.wait_until_healthy()
