"""The reads that find the versions that a write is to replace.

A write replaces every earlier write that a read at `r` or at `w` is certain to see. One read is enough if either level
implies the other. Otherwise a session passes the floor of the first read to the second, whose context then covers both.
"""

from dataclasses import dataclass, replace

from ._errors import LACKS_REPLICAS, ErrorCode, NotAppliedError, RequestError
from ._operations import Level
from ._wire import Document

_COUNTS = {"any": 1, "one": 1, "two": 2, "three": 3}


def _count(level: Level | str) -> int | None:
    """Returns the number of replicas that a level needs, unless that depends on the bucket or the region."""
    return int(level) if str(level).isdecimal() else _COUNTS.get(str(level))


def implies(strong: Level | str, weak: Level | str) -> bool:
    """Returns whether a read at `strong` sees whatever one at `weak` is certain to see, for any number of replicas."""
    if strong in (weak, "all") or (strong == "each_quorum" and weak in ("quorum", "local_quorum")):
        return True
    if strong in ("quorum", "each_quorum") and _count(weak) == 2:
        return True
    if weak == "local_one":
        return _count(strong) != 1
    needed = _count(weak)
    return needed is not None and needed <= (_count(strong) or 1)


def overlaps_itself(level: Level | str) -> bool:
    """Returns whether two writes at a level always share a replica, so that the later one's coordinator sees both."""
    return level in ("quorum", "all", "local_quorum", "each_quorum")


def uses_expiry(write: Document) -> bool:
    """Returns whether a write is a touch or a put with `keep_ttl`, whose coordinator needs the current value."""
    return "touch" in write or (write["op"] == "put" and "keep_ttl" in write)


@dataclass
class ContextRead:
    """The reads that one write still needs. The caller sends `next_read` and reports its result, until none is left."""

    write: Document
    r: Level | str | None
    """The level of the first read."""
    w: Level | str | None
    """The level of the second read. A write that takes no context has none, because the node covers that level."""
    may_miss: bool
    """Whether the write goes ahead if too few replicas respond at `r`."""

    def __post_init__(self) -> None:
        self._takes_context = self.w is not None

    def needs_session(self) -> bool:
        """Returns whether a later request must carry the floor of the first read."""
        return self.r is not None and (self.w is None or not implies(self.r, self.w) or uses_expiry(self.write))

    def next_read(self) -> Document | None:
        level = self.w if self.r is None else self.r
        if level is None:
            return None
        read: Document = {name: self.write[name] for name in ("key_b64", "sloppy", "timeout") if name in self.write}
        if self.r is not None:
            # Read repair could make the read wait for a disk that the write does not need.
            read |= {"repair": "async", "is_optional": self.may_miss}
        return {**read, "op": "get", "r": "one" if level == "any" else level}

    def succeed(self, context: str) -> None:
        if self._takes_context:
            self.write["context"] = context
        if self.r is None or (self.w is not None and implies(self.r, self.w)):
            self.w = None
        self.r = None

    def fail(self, error: RequestError) -> RequestError | None:
        """Records a failed read. Returns the error of the write, or `None` if it may still go ahead."""
        if self.r is None:
            # A put at `any` must succeed with every owner down.
            level, self.w = self.w, None
            is_put_at_any = level == "any" and self.write["op"] == "put"
            return None if is_put_at_any and error.code is not ErrorCode.RATE_LIMITED else error

        level, self.r = self.r, None
        if error.code not in LACKS_REPLICAS:
            # A client that may only write has no read to agree with.
            only_writes = error.code is ErrorCode.FORBIDDEN and (not self._takes_context or self.w == "any")
            return None if only_writes else error
        if self.may_miss:
            return None
        subject = "the current expiry" if uses_expiry(self.write) else "what to remove"
        detail = f"cannot read at r={level} {subject}; to accept less, pass w and no r to the call: {error.detail}"
        return NotAppliedError(replace(error.args[0], detail=detail))
