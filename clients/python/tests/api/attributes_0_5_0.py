"""The attributes that release 0.5.0 added and that only mypy infers. Never edit this file."""

from typing import assert_type

import quorate


def request_error(error: quorate.RequestError) -> None:
    assert_type(error.explain, quorate.Explain | None)
