"""Eight clients share a cart and a counter while nodes are killed and paused. Half of them use asyncio."""

import asyncio
import inspect
import os
import uuid
from concurrent.futures import ThreadPoolExecutor

from cluster import DEADLINE, until

from quorate import JSON, AsyncClient, Client, NotAppliedError, UnknownOutcomeError

CLIENTS = 8
ROUNDS = 24 if os.environ.get("QUORATE_FULL") == "1" else 2
# A key remembers only its last 128 writes through a node, so each round has fewer, and its own counter.
STEPS = 10


class Workload:
    def __init__(self, key):
        self.key = self.counter = key
        self.acknowledged, self.refused, self.sums = set(), set(), []

    def run(self, number, endpoints):
        """Runs one client's share of a round."""
        first = number % len(endpoints)
        client = [Client, AsyncClient][number % 2](endpoints[first:] + endpoints[:first], timeout=3)
        with asyncio.Runner() as runner:

            def finish(result):
                return runner.run(result) if inspect.iscoroutine(result) else result

            for _ in range(STEPS):
                until(lambda: self.add_item(client, finish))
                self.increment(client, finish)
            finish(client.close())

    def add_item(self, client, finish):
        item = uuid.uuid4().hex[:12]
        try:
            finish(client.bucket("plain", JSON).update(self.key, lambda carts: sorted({item}.union(*carts))))
        except NotAppliedError:
            self.refused.add(item)
            return False
        except UnknownOutcomeError:
            return False
        self.acknowledged.add(item)
        return True

    def increment(self, client, finish):
        options = {}

        def attempt():
            try:
                return finish(client.bucket("atomic").increment(self.counter, **options))
            except UnknownOutcomeError as error:
                options.update(error.retry_options)
            except NotAppliedError:
                pass
            return None

        self.sums.append(until(attempt))


def test_no_item_is_lost_and_no_increment_counts_twice(cluster, client, key):
    work, total = Workload(key), CLIENTS * STEPS
    with ThreadPoolExecutor(CLIENTS) as pool:
        for number in range(ROUNDS):
            node, done = number % 3, len(work.sums)
            work.counter = f"{key}/{number}"
            inject, heal = [(cluster.kill, cluster.start), (cluster.pause, cluster.resume)][number % 2]
            clients = [pool.submit(work.run, index, cluster.endpoints) for index in range(CLIENTS)]
            until(lambda done=done: len(work.sums) >= done + total // 8)
            inject(node)
            try:
                # This cannot be reached unless clients that began on the faulty node fail over.
                until(lambda done=done: len(work.sums) >= done + total * 7 // 8)
            finally:
                heal(node)
            for running in clients:
                running.result(DEADLINE)
            cluster.wait_until_healthy()
            assert sorted(work.sums[done:]) == list(range(1, total + 1))

    cart = set().union(*client.bucket("plain", JSON).get(key, r="all").values)
    assert len(work.acknowledged) == ROUNDS * total
    assert work.acknowledged <= cart
    assert not work.refused & cart
    assert {client.bucket("atomic", JSON).get(f"{key}/{number}").value for number in range(ROUNDS)} == {total}
