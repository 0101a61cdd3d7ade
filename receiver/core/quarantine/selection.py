"""Which failed results a value of `--cause` selects. No I/O.

A value is never a pattern or a part of a word, because a discard must not give up more than was meant.
"""

from __future__ import annotations

import re
from typing import Final

from receiver.core.inbox.outcome import Outcome

_RAISED: Final = re.compile(rf"{Outcome.HANDLER_FAILED}: (?P<signature>(?P<class>[^ (]+).*)", re.DOTALL)


def selects(value: str, cause: str | None) -> bool:
    """Whether `value` is the whole cause, or the class of a handler's exception, alone or with all that follows it."""
    raised = _RAISED.fullmatch(cause or "")
    return value == cause or (raised is not None and value in raised.group("class", "signature"))
