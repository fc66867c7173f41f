"""Tokens and TLS."""

import pytest
from cluster import Cluster, quorate, until

from quorate import Client, ErrorCode, NotAppliedError, RequestError

SETTINGS = [
    "cluster.secret_file=certs/secret",
    "node.tls.ca_file=certs/ca.crt",
    "node.tls.cert_file=certs/n1.crt",
    "node.tls.key_file=certs/n1.key",
    "node.access.tokens_file=tokens",
]


def test_a_client_needs_the_ca_and_a_token_with_the_right(tmp_path):
    quorate("credentials", "n1", "--dir=certs", cwd=tmp_path)
    token = quorate("token", "create", "shop", "--file=tokens", "--read=carts", "--write=carts", cwd=tmp_path)
    manager = quorate("token", "create", "admin", "--file=tokens", "--manage=carts", cwd=tmp_path)
    ca_file = tmp_path / "certs/ca.crt"

    with Cluster(tmp_path, size=1, settings=SETTINGS, scheme="https") as cluster:

        def put(bucket, **options):
            cluster.check_running()
            with Client(cluster.endpoints, timeout=30, max_attempts=1, **options) as client:
                return client.bucket(bucket).put("ada", b"tea")

        def is_ready():
            try:
                return put("carts", token=token, ca_file=ca_file)
            except RequestError:
                return False

        until(is_ready)
        with pytest.raises(NotAppliedError, match="CERTIFICATE_VERIFY_FAILED"):
            put("carts", token=token)
        with pytest.raises(NotAppliedError) as anonymous:
            put("carts", ca_file=ca_file)
        with pytest.raises(NotAppliedError) as forbidden:
            put("orders", token=token, ca_file=ca_file)
        assert (anonymous.value.code, forbidden.value.code) == (ErrorCode.UNAUTHORIZED, ErrorCode.FORBIDDEN)

        # Settings that hold are confirmed without the manage right.
        for each in (manager, token):
            with Client(cluster.endpoints, timeout=30, token=each, ca_file=ca_file) as client:
                assert client.bucket("carts").ensure_and_confirm(protected=True)
