"""The storage layer of a messaging service in two regions. docs/guides/messaging.md explains its buckets.

Each method raises `RequestError` if the cluster cannot serve it, and can then be called again.
"""

import re
import secrets
from typing import Any, Literal, get_args

from quorate import JSON, Bucket, Client, ConditionFailedError

REGIONS = ("eu", "us")
ID_FORMAT = re.compile(rf"({'|'.join(REGIONS)})\.[0-9a-f]{{32}}")
DAY = 24 * 60 * 60

Status = Literal["queued", "sent", "delivered", "read"]
STATUSES: tuple[Status, ...] = get_args(Status)
Fields = dict[str, Any]


def new_id(home: str) -> str:
    """Returns an account ID or a session token. It names its home region, so that any region can find its bucket."""
    return f"{home}.{secrets.token_hex(16)}"


def home_of(identifier: str) -> str:
    return identifier.partition(".")[0]


class Messaging:
    """One instance of the service. Its client must have only the endpoints of `region`. Threads can share it."""

    def __init__(self, client: Client, region: str) -> None:
        self.region = region
        self.messages: Bucket[Fields] = client.bucket("messages", JSON)
        self.accounts: Bucket[Fields] = client.bucket("accounts", JSON)
        self.sessions: dict[str, Bucket[Fields]] = {home: client.bucket(f"sessions-{home}", JSON) for home in REGIONS}
        self.claims: dict[str, Bucket[str]] = {home: client.bucket(f"claims-{home}", JSON) for home in REGIONS}

    def set_up(self) -> None:
        """Creates the buckets and the index, unless they exist. Every instance calls it at startup."""
        self.messages.ensure(mode="lww", order_by="/step", r="local_quorum", w="local_quorum", ttl=30 * DAY)
        self.messages.ensure_index("by-status", ["/account", "/status"])
        self.accounts.ensure(mode="map", r="local_quorum", w="local_quorum")

        # With all replicas in one region, a cut between the regions leaves the majority intact.
        for home in REGIONS:
            self.sessions[home].ensure(mode="linearizable", regions={home: 3}, only_listed_regions=True, ttl=30 * 60)
            self.claims[home].ensure(mode="linearizable", regions={home: 3}, only_listed_regions=True, ttl=7 * DAY)

    def create_account(self, name: str) -> str:
        """Returns the ID of a new account, whose home is this region."""
        account = new_id(self.region)
        self.change_account(account, {"name": name})
        return account

    def change_account(self, account: str, fields: Fields) -> None:
        self.accounts.patch(account, set=fields)

    def account(self, account: str) -> Fields | None:
        return self.accounts.get(account).value

    def report(self, account: str, message: str, status: Status) -> None:
        """Records a message's status, unless it has a higher one. Reports can repeat, and arrive in any order."""
        self.messages.put(
            f"{account}/{message}", {"account": account, "status": status, "step": STATUSES.index(status)}
        )

    def status(self, account: str, message: str) -> Status | None:
        found = self.messages.get(f"{account}/{message}").value
        return None if found is None else STATUSES[found["step"]]

    def count(self, account: str, status: Status) -> int:
        return self.messages.query_count("by-status", eq=[account, status])

    def log_in(self, account: str) -> str:
        """Returns the token of a new session. The caller has checked the user's credentials."""
        home = home_of(account)
        token = new_id(home)
        self.sessions[home].put(token, {"account": account})
        return token

    def session(self, token: str) -> Fields | None:
        """Returns a session and extends it, or `None` if it has ended or the token is made up."""
        if not ID_FORMAT.fullmatch(token):
            return None
        return self.sessions[home_of(token)].get_and_touch(token).value

    def save_session(self, token: str, session: Fields) -> bool:
        """Returns false if the session has ended. Without the condition, a slow request would undo a logout."""
        try:
            self.sessions[home_of(token)].put(token, session, if_match="*")
        except ConditionFailedError:
            return False
        return True

    def log_out(self, token: str) -> None:
        self.sessions[home_of(token)].delete(token)

    def claim_webhook(self, account: str, event: str, delivery: str) -> bool:
        """Returns whether the caller is the one to process an event.

        `delivery` is a new random ID for each request received. After an error, call again with the same one.
        """
        # Both regions can receive the event, so the account's home decides.
        bucket, key = self.claims[home_of(account)], f"{account}/{event}"
        try:
            bucket.put(key, delivery, if_absent=True)
        except ConditionFailedError as error:
            # The claim may be this delivery's own, from a call whose outcome was unknown.
            return (error.current or bucket.get(key)).value == delivery
        return True
