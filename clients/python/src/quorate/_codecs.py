"""Conversions between values and stored bytes."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

T = TypeVar("T")


@dataclass(frozen=True)
class Codec(Generic[T]):
    """The format of a bucket's values."""

    content_type: str
    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


def _encode_bytes(value: bytes) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise TypeError(f"expected bytes, got {type(value).__name__}; open the bucket with TEXT or JSON")
    return bytes(value)


def _encode_text(value: str) -> bytes:
    if not isinstance(value, str):
        raise TypeError(f"expected str, got {type(value).__name__}; open the bucket with BYTES or JSON")
    return value.encode()


def encode_json(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


BYTES: Codec[bytes] = Codec("application/octet-stream", _encode_bytes, bytes)
TEXT: Codec[str] = Codec("text/plain; charset=utf-8", _encode_text, bytes.decode)
JSON: Codec[Any] = Codec("application/json", encode_json, json.loads)
