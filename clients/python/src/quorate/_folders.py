"""The folders of a listing that has a delimiter."""

from typing import TypedDict

from . import _wire as wire
from ._operations import Key
from ._wire import Document


class FolderOptions(TypedDict, total=False):
    delimiter: Key
    """Lists one folder in place of the keys that agree up to the first delimiter after the prefix."""


def encode_delimiter(delimiter: Key) -> str:
    if not isinstance(delimiter, str | bytes):
        raise TypeError(f"delimiter must be str or bytes, got {type(delimiter).__name__}")
    if not delimiter:
        raise ValueError("delimiter is empty; omit it to list all keys")
    return wire.encode_key(delimiter)


def keys_and_folders(page: Document, *, reverse: bool) -> list[Document]:
    """Returns a page's keys, with each folder among them as a key without a value."""

    def name(item: Document) -> bytes:
        return wire.from_base64(item["key_b64"]) if "key_b64" in item else item["key"].encode()

    keys: list[Document] = page["keys"]
    folders = [{"key_b64": folder["folder_b64"], "etag": None} for folder in page.get("folders", [])]
    return sorted(keys + folders, key=name, reverse=reverse) if folders else keys
