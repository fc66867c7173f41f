"""W3C trace context headers."""

import re
from collections.abc import Callable
from contextvars import Context, ContextVar

InjectTrace = Callable[[dict[str, str]], object]

_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-[!-~]{1,200})?")
# The length limit keeps an upstream service's state from exceeding a node's limit on headers.
_TRACESTATE = re.compile(r"(?! )[ -~]{1,512}(?<! )")

_is_background = ContextVar("is_background", default=False)


def background_context() -> Context:
    """Returns the context for a background thread or task. It has none of the caller's variables, such as its span."""
    context = Context()
    context.run(_is_background.set, True)
    return context


def trace_headers(inject: InjectTrace | None) -> dict[str, str]:
    """Returns the caller's trace headers. Invalid values are dropped, because they can come from another service."""
    if inject is None or _is_background.get():
        return {}
    carrier: dict[str, str] = {}
    inject(carrier)
    given = {name.lower(): value for name, value in carrier.items() if isinstance(value, str)}
    if not _TRACEPARENT.fullmatch(given.get("traceparent", "")):
        return {}
    headers = {"traceparent": given["traceparent"]}
    if _TRACESTATE.fullmatch(given.get("tracestate", "")):
        headers["tracestate"] = given["tracestate"]
    return headers
