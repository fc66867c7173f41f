"""The clients that openapi-python-client generates."""

from importlib import import_module
from io import BytesIO

import pytest
from conftest import CLIENT_URL, READS, REFUSED, Read
from opc_client import Client, models
from opc_client.api.default import batch, delete_object, get_bucket, get_object, list_keys, put_bucket, put_object
from opc_client.types import File

client = Client(CLIENT_URL, timeout=60, raise_on_unexpected_status=True)


@pytest.mark.usefixtures("examples")
@pytest.mark.parametrize("read", READS, ids=lambda read: f"{read.api}.{read.method}")
def test_every_read_is_decoded(read: Read) -> None:
    operation = import_module(f"opc_{read.api}.api.default.{read.method}")
    response = operation.sync_detailed(client=Client(read.url, timeout=60), **read.arguments)
    assert response.parsed is not None
    assert (response.status_code != 200) == (read.method in REFUSED), response.parsed


def test_a_value_is_stored_replaced_and_deleted(bucket: str) -> None:
    put_object.sync(bucket, "a b/c", client=client, body=File(BytesIO(b"\xff first")))
    first = get_object.sync_detailed(bucket, "a b/c", client=client)
    assert first.parsed.payload.read() == b"\xff first"

    context = first.headers["Quorate-Context"]
    put_object.sync(bucket, "a b/c", client=client, body=File(BytesIO(b"second")), quorate_context=context)
    assert get_object.sync(bucket, "a b/c", client=client).payload.read() == b"second"

    delete_object.sync(bucket, "a b/c", client=client)
    problem = get_object.sync(bucket, "a b/c", client=client)
    assert (problem.status, problem.code) == (404, models.ErrorCode.NOT_FOUND)


def test_settings_batches_and_listings(bucket: str) -> None:
    wish = models.BucketWish.from_dict({"mode": "counter", "w": "all", "max_value": "1KiB"})
    put_bucket.sync(bucket, client=client, body=wish, if_none_match=models.PutBucketIfNoneMatch("*"))
    assert get_bucket.sync(bucket, client=client).mode == "counter"

    patch = models.OperationDocumentOp.PATCH
    keys = ["New York/a", "Oslo"]
    operations = [models.OperationDocument(op=patch, bucket=bucket, key=key, increment=2) for key in keys]
    results = batch.sync(client=client, body=models.BatchDocument(operations)).results
    assert [result.status < 300 for result in results] == [True, True]

    assert [key.key for key in list_keys.sync(bucket, client=client, prefix="New York").keys] == ["New York/a"]
    assert [folder.folder for folder in list_keys.sync(bucket, client=client, delimiter="/").folders] == ["New York/"]
    assert list_keys.sync(bucket, client=client, count=models.ListKeysCount.TRUE).count == 2
