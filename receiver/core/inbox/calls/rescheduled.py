"""The end of a transaction that is nobody's failure, and so is repeated without a delay, a count or a warning."""

from __future__ import annotations

from typing import Final

from orbit.mysql.errors import NotCommitted

RUN_ALONE: Final = "the call needs a transaction of its own, or its turn from its start, so the receiver repeats it"
NO_TURN: Final = "it is not this call's turn yet, so the receiver repeats it later"


class Rescheduled(NotCommitted):
    """The transaction was rolled back for one of those two reasons."""
