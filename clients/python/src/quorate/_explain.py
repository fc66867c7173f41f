"""The report that a node adds to a response for `explain=True`. Times are in microseconds since the request began."""

from dataclasses import dataclass, fields
from typing import Any


@dataclass(frozen=True, kw_only=True)
class ExplainedReplica:
    """One replica's part in a request."""

    node: str
    zone: str
    region: str | None = None
    role: str
    """`owner`, `joining` or `fallback`."""
    sent_us: int | None = None
    """`None` if the replica was not contacted."""
    answered_us: int | None = None
    result: str | None = None
    """The replica's response, such as `value`, `acked` or `timeout`."""
    dots: list[str]
    """The version IDs of the replica's siblings, if it reported them."""
    digest: str | None = None
    """Replicas that agree have equal digests."""
    hedged: bool
    """Whether the replica was contacted because another was slow."""
    counted: bool
    """Whether the response counted towards the quorum."""
    degraded: str | None = None
    """The cause, if the node is degraded."""


@dataclass(frozen=True, kw_only=True)
class ExplainedStep:
    """A call to another node, or a wait on the coordinator."""

    step: str
    node: str
    began_us: int
    ended_us: int | None = None
    """`None` if the request did not wait for the step to end."""


@dataclass(frozen=True, kw_only=True)
class Explain:
    """The replicas that a request contacted, and how it spent its time."""

    replicas: list[ExplainedReplica]
    decided_us: int | None = None
    """`None` if no quorum decision was reached."""
    repaired: list[str]
    """The nodes that were sent a read repair."""
    hinted: list[str]
    """The nodes for which a hint was stored."""
    late: list[str]
    """The nodes that had not responded by the decision."""
    widened: bool = False
    """Whether all owners were queried to meet a session's floor."""
    trace: str | None = None
    """The trace ID, as in the nodes' logs."""
    steps: list[ExplainedStep]


def _known_fields(kind: type, document: dict[str, Any]) -> dict[str, Any]:
    return {field.name: document[field.name] for field in fields(kind) if field.name in document}


def decode_explain(report: Any) -> Explain | None:
    """Returns `None` for a missing or malformed report, which must not change the outcome of its request."""
    if report is None:
        return None
    try:
        replicas = [ExplainedReplica(**_known_fields(ExplainedReplica, replica)) for replica in report["replicas"]]
        steps = [ExplainedStep(**_known_fields(ExplainedStep, step)) for step in report.get("steps", [])]
        return Explain(**_known_fields(Explain, {**report, "replicas": replicas, "steps": steps}))
    except (LookupError, TypeError):
        return None
