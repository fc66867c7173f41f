"""Results of successful requests."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Generic, NamedTuple, TypeVar

from ._codecs import Codec
from ._errors import SiblingsError
from ._explain import Explain
from ._operations import Key

T = TypeVar("T")
Scalar = str | int | float | bool | None
"""The value of an indexed field."""


@dataclass(frozen=True)
class Sibling(Generic[T]):
    """One live value of a key."""

    data: bytes
    content_type: str | None
    meta: Mapping[str, str]
    expires_at: datetime | None
    codec: Codec[T] = field(repr=False)

    @property
    def value(self) -> T:
        """Decodes `data`. That is done on demand, so that one malformed value cannot stop a listing or feed."""
        return self.codec.decode(self.data)


@dataclass(frozen=True)
class Entry(Generic[T]):
    """The state of a key."""

    key: Key
    """A `str` if the key is valid UTF-8."""
    siblings: list[Sibling[T]]
    """The live values, newest first. Concurrent writes leave several."""
    etag: str | None
    """`None` if the key has no value. In a linearizable bucket this is its version."""
    context: str | None = field(default=None, compare=False)
    """In a listing with values, the context with which a write replaces them."""
    explain: Explain | None = field(default=None, compare=False, repr=False, kw_only=True)
    """Set with `explain=True`. The entries of a listing's page, or of a transaction, share one."""
    has_concurrent_delete: bool = field(default=False, kw_only=True)
    """Whether a delete was concurrent with the values, and therefore did not remove them."""

    @property
    def exists(self) -> bool:
        return bool(self.siblings)

    @property
    def values(self) -> list[T]:
        return [sibling.value for sibling in self.siblings]

    @property
    def value(self) -> T | None:
        """Returns the only value, or `None` if there is none. Raises `SiblingsError` if the siblings differ."""
        if len({sibling.data for sibling in self.siblings}) > 1:
            raise SiblingsError(f"{self.key!r} has {len(self.siblings)} siblings; read .values, or merge with update()")
        return self.siblings[0].value if self.siblings else None


@dataclass(frozen=True)
class ReadResult(Entry[T]):
    """The state of a key, with the context that makes a write replace exactly these siblings."""

    context: str = field()


@dataclass(frozen=True)
class Row(Entry[T]):
    """A match of a query. It has all the key's siblings, of which at least one matches."""

    term: list[Scalar] = field(kw_only=True)
    """The matching value of each indexed field."""


@dataclass(frozen=True)
class Page(Generic[T]):
    """A page of a listing or query. Only the last one has fewer items than the limit, and it can be empty."""

    items: list[T]
    cursor: str | None
    """The position of the next page, or `None` at the end."""


@dataclass(frozen=True)
class WriteResult:
    """An acknowledged put or delete."""

    etag: str | None
    context: str | None
    """The context for a further write, or `None` if this one left siblings."""
    replayed: bool
    """Whether an earlier request with the same idempotency key had applied the write."""
    superseded: bool = field(default=False, kw_only=True)
    """Whether a put changed nothing, because its key has a higher value or a delete in a bucket with `order_by`."""
    explain: Explain | None = field(default=None, compare=False, repr=False, kw_only=True)
    """Set with `explain=True`."""


class Sum(NamedTuple):
    """The result of an increment."""

    value: int
    expires_at: datetime | None


@dataclass(frozen=True)
class ChangePage(Generic[T]):
    """A page of a change feed. Apply the changes in order, then store the cursor, even if there were none."""

    changes: list[Entry[T]]
    cursor: str
    more: bool
    """False once the consumer has caught up."""
    explain: Explain | None = field(default=None, compare=False, repr=False, kw_only=True)
    """Set with `explain=True`."""
