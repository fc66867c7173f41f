"""Operations on one key, and their options."""

import math
from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import Any, ClassVar, Generic, Literal, Never, TypedDict, TypeVar, Unpack

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

Key = str | bytes
"""1 to 1,024 bytes. A `str` is sent as UTF-8."""
Duration = float | timedelta
"""A number is in seconds."""
Level = int | Literal["one", "two", "three", "quorum", "all", "local_one", "local_quorum", "each_quorum", "any"]


class ReadOptions(TypedDict, total=False):
    r: Level
    sloppy: bool
    timeout: Duration
    explain: bool


class _WriteLevels(TypedDict, total=False):
    w: Level
    durable: int
    sloppy: bool
    timeout: Duration
    explain: bool
    one_round_trip: bool
    """Skips the node's search for another attempt. A late copy of the request can then undo a later write."""


class _Expiry(TypedDict, total=False):
    ttl: Duration | Literal["never"]


class _Description(TypedDict, total=False):
    meta: Mapping[str, str]
    content_type: str


class BucketOptions(ReadOptions, _WriteLevels, _Expiry):
    """Defaults for the requests of a bucket handle. Without them, the bucket's own settings apply."""


class UpdateOptions(BucketOptions, _Description, total=False):
    allow_none: bool
    """Whether the function may return `None`, which is otherwise taken for a missing `return`."""


class DeleteOptions(_WriteLevels, total=False):
    r: Level
    """The level of the read that finds the values to replace."""
    context: str
    blind: bool
    if_match: str
    if_absent: bool
    idempotency_key: str
    repeat: bool
    first_attempt_at: float


class IncrementOptions(DeleteOptions, _Expiry, total=False):
    keep_ttl: bool
    """Whether a key that has a value keeps its expiry. `ttl` then applies only to a new key."""


class TouchOptions(BucketOptions):
    pass


class PutOptions(IncrementOptions, _Description):
    pass


class PatchOptions(IncrementOptions, total=False):
    add: Collection[str]
    remove: Collection[str]
    set: Mapping[str, Any]
    increment: int | Mapping[str, int]
    clear: bool


def checked(options: Mapping[str, Any], allowed: type) -> dict[str, Any]:
    """Rejects options that are not in the TypedDict `allowed`, so that a typo cannot weaken a request."""
    for name, value in options.items():
        if name not in allowed.__annotations__:
            raise TypeError(f"unknown option {name!r}; expected one of {', '.join(sorted(allowed.__annotations__))}")
        if name in ("context", "if_match") and not value:
            raise ValueError(f"{name} is {value!r}; omit it, or use if_absent=True for a key without a value")
    if options.get("repeat") and not options.get("idempotency_key"):
        raise ValueError("repeat needs the idempotency_key of the first call")
    if (at := options.get("first_attempt_at")) is not None and not (isinstance(at, int | float) and 0 < at < math.inf):
        raise ValueError(f"first_attempt_at must be a result of time.time(), got {at!r}")
    return {name: value for name, value in options.items() if value is not None}


class Operation(Generic[T_co]):
    """A step of a batch or transaction. It takes the arguments of the bucket method with the same name."""

    kind: ClassVar[Literal["get", "put", "delete", "patch"]]
    allowed: ClassVar[type]
    value: T_co

    def __init__(self, key: Key, options: Mapping[str, Any]) -> None:
        self.key = key
        self.options = checked(options, self.allowed)


class Get(Operation[Never]):
    kind, allowed = "get", ReadOptions

    def __init__(self, key: Key, **options: Unpack[ReadOptions]) -> None:
        super().__init__(key, options)


class Put(Operation[T]):
    kind, allowed = "put", PutOptions

    def __init__(self, key: Key, value: T, **options: Unpack[PutOptions]) -> None:
        super().__init__(key, options)
        self.value = value


class Delete(Operation[Never]):
    kind, allowed = "delete", DeleteOptions

    def __init__(self, key: Key, **options: Unpack[DeleteOptions]) -> None:
        super().__init__(key, options)


class Patch(Operation[Never]):
    kind, allowed = "patch", PatchOptions

    def __init__(self, key: Key, **options: Unpack[PatchOptions]) -> None:
        super().__init__(key, options)


class Touch(Operation[Never]):
    kind, allowed = "patch", TouchOptions

    def __init__(self, key: Key, **options: Unpack[TouchOptions]) -> None:
        super().__init__(key, options)
        self.options["touch"] = True


class Increment(Operation[Never]):
    kind, allowed = "patch", IncrementOptions

    def __init__(self, key: Key, amount: int = 1, **options: Unpack[IncrementOptions]) -> None:
        super().__init__(key, options)
        self.options["increment"] = amount
