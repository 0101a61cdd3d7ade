"""The end of a transaction that is nobody's failure, and so is repeated without a delay, a count or a warning."""

from __future__ import annotations

from typing import Final

from orbit.mysql.errors import NotCommitted

REGROUPED: Final = "a call needs to run alone or in its own transaction, so the receiver repeats it that way"
NO_TURN: Final = "the call has not got its turn in time"


class Blameless(NotCommitted):
    """The transaction was rolled back for one of those two reasons."""
