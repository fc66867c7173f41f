"""Runs examples/messaging.py in two regions of three nodes, through restarts and a cut between the regions.

In each round, the clients of both regions work on the same messages, accounts, sessions and webhooks. A client's work
for the users of its own region must succeed without an error, whatever the fault. Its work for the other region's users
repeats until it succeeds, which in a cut is after the heal.
"""

import shutil
import time
import uuid
from collections.abc import Callable, Iterator, Set
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TypeVar

import messaging
import pytest
from cluster import DEADLINE, Cluster, quorate, until
from messaging import REGIONS, STATUSES, Fields, Messaging, Status, home_of
from test_examples import check_page

from quorate import JSON, Client, RequestError

T = TypeVar("T")
NODES = {"eu": [0, 1, 2], "us": [3, 4, 5]}
CLIENTS = 4
ITEMS = 4
"""The number of messages, sessions and webhooks of each account."""


class Regions(Cluster):
    def __init__(self, directory: Path) -> None:
        regions = [region for region, nodes in NODES.items() for _ in nodes]
        settings = ["cluster.auto_create_buckets=false"]
        super().__init__(directory, len(regions), settings, flags=["--enable-faults"], regions=regions)

    def connect(self, region: str, first: int = 0, timeout: float = 30) -> Client:
        endpoints = [self.endpoints[node] for node in NODES[region]]
        return Client(endpoints[first:] + endpoints[:first], timeout=timeout, max_attempts=100)

    def fault(self, *arguments: str) -> None:
        quorate("fault", *arguments, "--endpoint", self.endpoints[2], "--timeout=30s")

    def restart(self, node: int) -> None:
        """Starts a killed node, and waits until it serves reads."""
        self.start(node)
        with Client(self.endpoints[node]) as client:
            repeat(lambda: client.bucket("accounts").get("probe"))


def repeat(call: Callable[[], T]) -> T:
    def attempt() -> list[T]:
        try:
            return [call()]
        except RequestError as error:
            if not error.is_transient:
                raise
            return []

    return until(attempt)[0]


@pytest.fixture(scope="module")
def regions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Regions]:
    with Regions(tmp_path_factory.mktemp("regions")) as regions:
        with regions.connect("eu") as client:
            repeat(Messaging(client, "eu").set_up)
        yield regions


Start = Callable[[type[Messaging]], list[Messaging]]


@pytest.fixture
def start(regions: Regions) -> Iterator[Start]:
    """Yields a function that starts instances of the service, in alternate regions and on different nodes."""

    def instance(service: type[Messaging], number: int) -> Messaging:
        region = REGIONS[number % 2]
        started = service(clients.enter_context(regions.connect(region, first=number // 2)), region)
        started.set_up()
        return started

    with ExitStack() as clients:
        yield lambda service: [instance(service, number) for number in range(CLIENTS)]


def highest(item: int) -> Status:
    return STATUSES[1 + item % 3]


class Round:
    """The work of all clients on one new account in each region."""

    def __init__(self, services: list[Messaging], pool: ThreadPoolExecutor) -> None:
        self.services = services
        self.accounts = {service.region: service.create_account("ada") for service in services[:2]}
        self.tokens = {
            service.region: [service.log_in(self.accounts[service.region]) for _ in range(ITEMS)]
            for service in services[:2]
        }
        self.logged_out: set[str] = set()
        self.revived: set[str] = set()
        self.processed: list[tuple[str, int]] = []
        self.local = [pool.submit(self.serve_own_users, number) for number in range(CLIENTS)]
        self.remote = [pool.submit(self.serve_visitors, service) for service in services[:2]]

    def serve_own_users(self, number: int) -> None:
        service = self.services[number]
        for item in range(ITEMS):
            for account in self.accounts.values():
                # Only one client learns the highest status, and every client's last report is the lowest.
                step = STATUSES.index(highest(item)) - (item % CLIENTS != number)
                service.report(account, str(item), STATUSES[step])
                service.report(account, str(item), "queued")

            token = self.tokens[service.region][item]
            session = self.read_session(service, token)
            if item % CLIENTS == number // 2:  # Half of the sessions end, each with a save still in flight.
                service.log_out(token)
                self.logged_out.add(token)
            if session:
                service.save_session(token, session | {"client": number})

            self.receive_webhook(service, service.region, item, uuid.uuid4().hex)
        for account in self.accounts.values():
            service.change_account(account, {f"client {number}": True})

    def serve_visitors(self, service: Messaging) -> None:
        [home] = set(REGIONS) - {service.region}
        for item, token in enumerate(self.tokens[home]):
            repeat(partial(self.receive_webhook, service, home, item, uuid.uuid4().hex))
            if session := repeat(partial(self.read_session, service, token)):
                repeat(partial(service.save_session, token, session))

    def read_session(self, service: Messaging, token: str) -> Fields | None:
        had_ended = token in self.logged_out
        session = service.session(token)
        if session and had_ended:
            self.revived.add(token)
        return session

    def receive_webhook(self, service: Messaging, home: str, item: int, delivery: str) -> None:
        if service.claim_webhook(self.accounts[home], str(item), delivery):
            self.processed.append((home, item))

    def interrupt(self, fault: Callable[[], None]) -> None:
        """Injects a fault after the work has begun, and waits until both regions have served their own users."""
        until(lambda: self.processed or any(client.done() for client in self.local))
        fault()
        finish(self.local)

    def broken_promises(self) -> set[str]:
        """Reads the results in both regions."""
        views = [(service, account) for service in self.services[:2] for account in self.accounts.values()]
        statuses = [highest(item) for item in range(ITEMS)]
        fields = {"name": "ada"} | {f"client {number}": True for number in range(CLIENTS)}
        tokens = {token for tokens in self.tokens.values() for token in tokens}
        live = {token for token in tokens if self.read_session(self.services[0], token)}
        promises = {
            "highest status": all(
                [service.status(account, str(item)) for item in range(ITEMS)] == statuses for service, account in views
            ),
            "counts": all(service.count(account, "sent") == statuses.count("sent") for service, account in views),
            "account changes": all(service.account(account) == fields for service, account in views),
            "logouts last": not self.revived,
            "other sessions last": live >= tokens - self.logged_out,
            "each webhook once": sorted(self.processed) == [(home, item) for home in REGIONS for item in range(ITEMS)],
        }
        return {promise for promise, is_kept in promises.items() if not is_kept}

    def check(self, broken: Set[str] = frozenset()) -> None:
        """Asserts that exactly these promises are broken, once the regions have exchanged their writes."""
        finish(self.local + self.remote)
        deadline = time.monotonic() + DEADLINE
        while (found := self.broken_promises()) != broken:
            assert time.monotonic() < deadline, found
            time.sleep(0.1)


def finish(clients: list[Future[None]]) -> None:
    for client in clients:
        client.result(DEADLINE)


def test_the_service_keeps_its_promises_through_restarts_and_a_cut(regions: Regions, start: Start) -> None:
    services, rounds = start(Messaging), []

    def work_through(fault: Callable[[], None]) -> None:
        rounds.append(Round(services, pool))
        rounds[-1].interrupt(fault)

    def assert_cut() -> None:
        for region, other in zip(REGIONS, reversed(REGIONS), strict=True):
            with regions.connect(region, timeout=0.5) as client, pytest.raises(RequestError):
                Messaging(client, region).session(rounds[0].tokens[other][0])

    with ThreadPoolExecutor(32) as pool:
        try:
            work_through(lambda: regions.fault("cut", "us"))
            for node in [1, 3]:
                work_through(partial(regions.kill, node))
                regions.restart(node)
                # A restarted node has forgotten the cut, which only the other region has kept up meanwhile.
                regions.fault("cut", "us")
            services = start(Messaging)
            assert_cut()
            work_through(lambda: None)  # With a node and instances that have started during the cut.
        finally:
            regions.fault("heal")
        work_through(lambda: regions.kill(4))
        regions.restart(4)

        for work in rounds:
            work.check()
    regions.check_running()


class Careless(Messaging):
    """The service with a plain `lww` bucket, an unconditional save, and claims in the region that gets the webhook."""

    def __init__(self, client: Client, region: str) -> None:
        super().__init__(client, region)
        self.messages = client.bucket("unordered", JSON)
        self.claims = dict.fromkeys(REGIONS, self.claims[region])

    def set_up(self) -> None:
        self.messages.ensure(mode="lww", r="local_quorum", w="local_quorum")
        self.messages.ensure_index("by-status", ["/account", "/status"])

    def save_session(self, token: str, session: Fields) -> bool:
        self.sessions[home_of(token)].put(token, session)
        return True


def test_the_checks_catch_a_careless_service(start: Start) -> None:
    with ThreadPoolExecutor(32) as pool:
        Round(start(Careless), pool).check(broken={"highest status", "counts", "logouts last", "each webhook once"})


def test_a_made_up_token_has_no_session(regions: Regions) -> None:
    with regions.connect("eu") as client:
        for token in ["", "ap." + "0" * 32, "eu." + "0" * 2000, messaging.new_id("us")]:
            assert Messaging(client, "eu").session(token) is None


def test_the_guide_prints_the_documented_output(regions: Regions, tmp_path: Path) -> None:
    shutil.copy(messaging.__file__, tmp_path)
    check_page("docs/guides/messaging.md", regions, tmp_path)
