"""The Python clients that openapi-generator generates."""

import json
from importlib import import_module

import og_client as og
import pytest
from conftest import CLIENT_URL, READS, REFUSED, Read

api = og.DefaultApi(og.ApiClient(og.Configuration(CLIENT_URL)))


@pytest.mark.usefixtures("examples")
@pytest.mark.parametrize("read", READS, ids=lambda read: f"{read.api}.{read.method}")
def test_every_read_is_decoded(read: Read) -> None:
    package = import_module(f"og_{read.api}")
    method = getattr(package.DefaultApi(package.ApiClient(package.Configuration(read.url))), read.method)
    if read.method in REFUSED:
        with pytest.raises(package.ApiException) as refusal:
            method(**read.arguments)
        assert isinstance(refusal.value.data, package.ProblemDocument)
    else:
        assert method(**read.arguments) is not None


def test_a_value_is_stored_replaced_and_deleted(bucket: str) -> None:
    # This client accepts JSON where it can, so a read returns the envelope.
    api.put_object(bucket, "a b/c", body=b"\xff first")
    first = og.Envelope.from_dict(api.get_object(bucket, "a b/c"))
    assert [sibling.value_b64 for sibling in first.siblings] == ["_yBmaXJzdA"]

    api.put_object(bucket, "a b/c", body=b"second", quorate_context=first.context)
    assert [sibling["value"] for sibling in api.get_object(bucket, "a b/c")["siblings"]] == ["second"]

    api.delete_object(bucket, "a b/c")
    assert api.get_object(bucket, "a b/c")["siblings"] == []
    with pytest.raises(og.ApiException) as refusal:
        api.get_object(bucket, "a b/c", r="9")
    assert (refusal.value.status, refusal.value.data.code) == (400, og.ErrorCode.BAD_PARAMETER)


def test_settings_batches_and_listings(bucket: str) -> None:
    wish = og.BucketWish(mode="counter", w=og.Word("all"), max_value=og.BucketWishMaxValue("1KiB"))
    api.put_bucket(bucket, bucket_wish=wish, if_none_match="*")
    assert api.get_bucket(bucket).mode == "counter"

    operations = [{"op": "patch", "bucket": bucket, "key": key, "increment": 2} for key in ("New York/a", "Oslo")]
    results = api.batch(og.BatchDocument.from_json(json.dumps({"ops": operations}))).results
    assert [result.status < 300 for result in results] == [True, True]

    assert [key.key for key in api.list_keys(bucket, prefix="New York").actual_instance.keys] == ["New York/a"]
    assert [folder.folder for folder in api.list_keys(bucket, delimiter="/").actual_instance.folders] == ["New York/"]
    assert api.list_keys(bucket, count="true").actual_instance.count == 2
