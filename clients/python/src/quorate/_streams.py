"""Plans for listings, watches and feeds."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Generic, TypedDict, TypeVar

from . import _wire as wire
from ._bucket import BucketCore
from ._codecs import Codec
from ._errors import RequestError
from ._explain import Explain, decode_explain
from ._folders import FolderOptions, encode_delimiter, keys_and_folders
from ._http import Response
from ._operations import Duration, Key, Level, ReadOptions, checked
from ._plan import Plan, Sleep, backoff
from ._results import ChangePage, Entry, Page, ReadResult
from ._wire import Document

T = TypeVar("T")
R = TypeVar("R")
Item = TypeVar("Item")

# Seconds for which a node holds a waiting request. A frozen node goes unnoticed for as long.
_WAIT = 5
# Seconds for which a stream that has started retries before it raises an error.
_MAX_OUTAGE = 30
_PAGE_SIZE = 1000


class _RequestOptions(TypedDict, total=False):
    timeout: Duration
    explain: bool


class ScanOptions(_RequestOptions, total=False):
    r: Level


class OrderOptions(TypedDict, total=False):
    page_size: int
    reverse: bool


class LimitOptions(TypedDict, total=False):
    limit: int
    """The most keys to return or count."""


class _RangeOptions(ScanOptions, total=False):
    start: Key
    """The inclusive lower bound, also with `reverse`."""
    end: Key
    """The exclusive upper bound, also with `reverse`."""


class CountOptions(_RangeOptions, LimitOptions, FolderOptions):
    pass


class ListPageOptions(_RangeOptions, OrderOptions, total=False):
    allow_gaps: bool


class ListOptions(ListPageOptions, LimitOptions):
    pass


class KeysPageOptions(ListPageOptions, FolderOptions):
    pass


class KeysOptions(ListOptions, FolderOptions):
    pass


class FeedOptions(_RequestOptions, total=False):
    page_size: int
    cursor: str | None
    follow: bool


class Stream(ABC, Generic[Item]):
    """A source of items that can repeat a failed request."""

    is_done = False
    _has_started = False

    @abstractmethod
    def _request(self) -> Plan[list[Item]]: ...

    def next_items(self) -> Plan[list[Item]]:
        failures, deadline = 0, None
        while True:
            try:
                items = yield from self._request()
            except RequestError as error:
                deadline = deadline or time.monotonic() + _MAX_OUTAGE
                if not (self._has_started and error.is_transient and time.monotonic() < deadline):
                    raise
                failures += 1
                yield Sleep(error.retry_after + backoff(failures))
            else:
                self._has_started = True
                return items


def _page_query(prefix: Key, options: dict[str, Any], *, values: bool) -> dict[str, Any]:
    query = {"prefix_b64": wire.encode_key(prefix, is_prefix=True) or None, "values": values}
    query |= {"limit": options.get("page_size"), "cursor": options.get("cursor"), "r": options.get("r")}
    return {name: value for name, value in query.items() if value is not None}


def decode_entries(items: list[Document], codec: Codec[T], explain: Explain | None = None) -> list[Entry[T]]:
    def decode(item: Document) -> Entry[T]:
        key = wire.decode_key(item["key_b64"]) if "key_b64" in item else item["key"]
        return wire.decode_entry(key, item.get("values") or [], item["etag"], codec, item.get("context"), explain)

    return [decode(item) for item in items]


class Pages(Stream[Item], Generic[T, Item]):
    """The pages of a listing or query."""

    def __init__(self, bucket: BucketCore[T], prefix: Key, options: dict[str, Any], *, values: bool) -> None:
        self._bucket = bucket
        self._options = bucket.defaults | options
        self._query: dict[str, Any] = _page_query(prefix, self._options, values=values) | {"compact": True}
        for bound in ("start", "end"):
            if self._options.get(bound) is not None:
                self._query[f"{bound}_b64"] = wire.encode_key(self._options[bound], is_prefix=True)
        if "delimiter" in self._options:
            self._query["delimiter_b64"] = encode_delimiter(self._options["delimiter"])
        self._query |= {flag: True for flag in ("reverse", "allow_gaps") if self._options.get(flag)}
        self._left: int | None = self._options.get("limit")
        self.is_done = self._left == 0

    @abstractmethod
    def _decode(self, items: list[Document], explain: Explain | None) -> list[Item]: ...

    def page(self, limit: int, cursor: str | None) -> Plan[Page[Item]]:
        """Reads `limit` items after `cursor`, in as many requests as that takes."""
        if not isinstance(limit, int) or limit < 1:
            raise ValueError(f"the limit of a page must be a positive int, got {limit!r}")
        self._left = limit
        if cursor is not None:
            self._query["cursor"] = cursor
        items: list[Item] = []
        while not self.is_done:
            items += yield from self._request()
        return Page(items, self._query["cursor"])

    def count(self) -> Plan[int]:
        def decode(response: Response) -> tuple[int, str | None]:
            part = response.json()
            return part["count"], part["cursor"]

        del self._query["compact"]
        self._query["count"] = True
        total = 0
        while not self.is_done:
            if self._left is not None:
                self._query["limit"] = self._left
            count, cursor = yield from self._call(decode)
            self._advance(count, cursor)
            total += count
        return total

    def _call(self, decode: Callable[[Response], R]) -> Plan[R]:
        request = wire.Request("GET", f"/v1/buckets/{self._bucket.name}/keys", self._query)
        request.explain = self._options.get("explain", False)
        return self._bucket.nodes.call(request, decode, self._options.get("timeout"))

    def _advance(self, count: int, cursor: str | None) -> None:
        if self._left is not None:
            self._left -= count
        self._query["cursor"] = cursor
        self.is_done = cursor is None or self._left == 0

    def _request(self) -> Plan[list[Item]]:
        def decode(response: Response) -> tuple[list[Item], str | None]:
            page = response.json()
            items = keys_and_folders(page, reverse="reverse" in self._query)
            return self._decode(items, decode_explain(page.get("explain"))), page["cursor"]

        if self._left is not None:
            self._query["limit"] = min(self._left, self._options.get("page_size") or _PAGE_SIZE)
        entries, cursor = yield from self._call(decode)
        self._advance(len(entries), cursor)
        return entries


class Listing(Pages[T, Entry[T]]):
    def __init__(
        self,
        bucket: BucketCore[T],
        prefix: Key,
        options: Mapping[str, Any],
        allowed: type = ListOptions,
        *,
        values: bool,
    ) -> None:
        super().__init__(bucket, prefix, checked(options, allowed), values=values)

    def _decode(self, items: list[Document], explain: Explain | None) -> list[Entry[T]]:
        return decode_entries(items, self._bucket.codec, explain)


class Feed(Stream[ChangePage[T]]):
    def __init__(self, bucket: BucketCore[T], prefix: Key, options: FeedOptions) -> None:
        defaults: dict[str, Any] = {name: bucket.defaults.get(name) for name in ("timeout", "explain")}
        self._bucket, self._options = bucket, defaults | checked(options, FeedOptions)
        self._query = _page_query(prefix, self._options, values=True)
        # The first page does not wait, so that the consumer gets a cursor at once.
        self._wait = 0

    def _request(self) -> Plan[list[ChangePage[T]]]:
        def decode(response: Response) -> ChangePage[T]:
            page = response.json()
            changes = decode_entries(page["changes"], self._bucket.codec)
            return ChangePage(changes, page["cursor"], page["more"], explain=decode_explain(page.get("explain")))

        request = wire.Request("GET", f"/v1/buckets/{self._bucket.name}/changes", self._query, wait=self._wait)
        request.explain = bool(self._options["explain"])
        page = yield from self._bucket.nodes.call(request, decode, self._options["timeout"])
        self._query["cursor"], self._wait = page.cursor, 0 if page.more else _WAIT
        self.is_done = not (page.more or self._options.get("follow", True))
        return [page]


class Watch(Stream[ReadResult[T]]):
    def __init__(self, bucket: BucketCore[T], key: Key, options: ReadOptions) -> None:
        # The session keeps a lagging replica's older state from counting as a change.
        self._bucket = bucket if bucket.floors else bucket.session()
        self._key, self._key_b64, self._options = key, wire.encode_key(key), checked(options, ReadOptions)
        self._last: ReadResult[T] | None = None

    def _request(self) -> Plan[list[ReadResult[T]]]:
        def decode(result: Document) -> ReadResult[T] | None:
            is_modified = "siblings" in result
            return wire.decode_read(self._key_b64, result, self._bucket.codec) if is_modified else None

        last = self._last
        document = self._bucket.encode((yield from self._bucket.versioned_get(self._key, self._options)))
        # Without an ETag, the node waits until the key has a value.
        if last and last.etag:
            document["if_none_match"] = f'"{last.etag}"'
        state = yield from self._bucket.send(document, decode, _WAIT if last else 0)
        if state is None or (last and not last.exists and not state.exists):
            return []
        self._last = state
        return [state]
