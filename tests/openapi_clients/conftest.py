"""Fixtures for the tests of generated clients, which `scripts/test openapi-clients` runs."""

import os
import re
import uuid
from collections.abc import Iterator
from typing import NamedTuple

import httpx
import pytest

CLIENT_URL = os.environ["QUORATE_CLIENT_URL"]
ADMIN_URL = os.environ["QUORATE_ADMIN_URL"]


class Read(NamedTuple):
    """A GET operation, with the document's examples of its required parameters."""

    api: str
    url: str
    method: str
    arguments: dict[str, str]


def _reads(api: str, url: str, path: str) -> Iterator[Read]:
    for item in httpx.get(url + path).json()["paths"].values():
        if operation := item.get("get"):
            method = re.sub("(?=[A-Z])", "_", operation["operationId"]).lower()
            required = [parameter for parameter in operation["parameters"] if parameter.get("required")]
            yield Read(api, url, method, {parameter["name"]: parameter["example"] for parameter in required})


READS = [*_reads("client", CLIENT_URL, "/v1/openapi.json"), *_reads("admin", ADMIN_URL, "/admin/openapi.json")]

# The reads whose examples name something that the cluster lacks.
REFUSED = {"get_snapshot_part", "list_cached_keys", "list_elements", "read_snapshot_file"}


@pytest.fixture(scope="session")
def examples() -> None:
    """Stores what the examples name, so that the responses are not empty."""
    with httpx.Client(base_url=CLIENT_URL, params={"timeout": "30s"}, timeout=60) as http:
        http.put("/v1/buckets/carts", json={"changes": True}, headers={"If-None-Match": "*"}).raise_for_status()
        http.put("/v1/buckets/carts/indexes/by-status", json={"fields": ["/status"]}).raise_for_status()
        for key in ("anna", "ben"):
            http.put(f"/v1/kv/carts/{key}", json={"status": "open"}).raise_for_status()


@pytest.fixture
def bucket() -> str:
    return uuid.uuid4().hex
