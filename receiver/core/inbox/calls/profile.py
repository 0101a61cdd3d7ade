"""What the earlier calls for a type of task have done. No I/O.

A profile saves repetitions: each call is still checked by what it does itself.
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class CallProfile:
    has_succeeded: bool = False
    needs_own_transaction: bool = False
    """A call has done more than send writes."""
    is_unnamed: bool = False
    """The latest call that has sent a statement had named no lock first."""
    needs_turn_first: bool = False
    """A call has used another connection at a point where it could not wait for its turn."""
    probed_tables: set[str] = field(default_factory=set)
    """The tables for which MySQL has told whether a rollback undoes the calls' writes."""
    events_with_rows_left: set[str] = field(default_factory=set)
    """See `left_rows`. No call follows once it has any, so it does not grow."""

    @property
    def can_batch(self) -> bool:
        """Whether the calls just send writes, so that they can share a transaction, and be repeated with it."""
        return self.has_succeeded and not self.needs_own_transaction
