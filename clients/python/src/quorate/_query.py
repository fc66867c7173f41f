"""The listing that follows a secondary index."""

import math
from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from ._bucket import BucketCore
from ._codecs import encode_json
from ._explain import Explain
from ._indexes import check_index_name
from ._operations import Key, checked
from ._results import Row, Scalar
from ._streams import LimitOptions, OrderOptions, Pages, ScanOptions, decode_entries
from ._wire import Document

T = TypeVar("T")


class _MatchOptions(ScanOptions, total=False):
    """An operand of `None` is JSON's null, so omit one that should not apply."""

    eq: Scalar | Sequence[Scalar]
    """The value of the first field, or those of the leading fields."""
    from_: Scalar
    """The inclusive lower bound of the next field, also with `reverse`."""
    below: Scalar
    """The exclusive upper bound of the next field, also with `reverse`."""
    through: Scalar
    """The inclusive upper bound of the next field, instead of `below`."""
    begins_with: str
    """The start of the string in the next field."""
    prefix: Key
    """Filters the keys, and names the group if the index has that scope."""


class QueryCountOptions(_MatchOptions, LimitOptions):
    pass


class QueryPageOptions(_MatchOptions, OrderOptions):
    pass


class QueryOptions(QueryPageOptions, LimitOptions):
    pass


def _encode_operand(name: str, operand: object) -> str:
    if name == "begins_with" and not isinstance(operand, str):
        raise TypeError(f"begins_with must be a str, got {type(operand).__name__}")
    if not isinstance(operand, Scalar):
        raise TypeError(f"an operand of {name} must be a str, int, float, bool or None, got {type(operand).__name__}")
    if isinstance(operand, float) and not math.isfinite(operand):
        raise ValueError(f"an operand of {name} must be finite, got {operand}")
    return encode_json(operand).decode()


class Query(Pages[T, Row[T]]):
    def __init__(
        self,
        bucket: BucketCore[T],
        index: str,
        options: Mapping[str, Any],
        allowed: type = QueryOptions,
        *,
        values: bool,
    ) -> None:
        given = checked(options, allowed)
        super().__init__(bucket, given.get("prefix", ""), given, values=values)
        self._query["index"] = check_index_name(index)
        eq = options.get("eq", [])
        operands = eq if isinstance(eq, list | tuple) else [eq]
        self._query["eq"] = [_encode_operand("eq", operand) for operand in operands]
        for name in ("from_", "below", "through", "begins_with"):
            if name in options:
                self._query[name.removesuffix("_")] = _encode_operand(name, options[name])

    def _decode(self, items: list[Document], explain: Explain | None) -> list[Row[T]]:
        entries = decode_entries(items, self._bucket.codec, explain)
        return [Row(**vars(entry), term=item["term"]) for entry, item in zip(entries, items, strict=True)]
