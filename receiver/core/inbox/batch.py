"""The entries of one transaction, as they are being chosen. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.group_commit import BatchLimits
from receiver.core.inbox.decision import LARGEST_BATCH

if TYPE_CHECKING:
    from receiver.core.inbox.entry import Entry

LIMITS: Final = BatchLimits(commands=LARGEST_BATCH)
"""While a transaction runs, another one only begins once a full batch, `enough` events or `enough_bytes` are waiting,
or after `patience_s`.
"""
_FULL: Final = 1 + 1e-9
"""The sum of the entries' shares in a full batch, with room for rounding."""


class Batch:
    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self._most = LARGEST_BATCH
        self._size_bytes = 0
        self._shares = 0.0

    def try_add(self, entry: Entry, full_size: int) -> bool:
        """Add an entry, of whose kind `full_size` would fill a batch. Return false if it has no room."""
        most = min(self._most, entry.largest_batch)
        # The size counts twice, because the result is written to the inbox and to the task's row in the views.
        size_bytes, shares = self._size_bytes + 2 * len(entry.event.text.encode()), self._shares + 1 / full_size
        if self.entries and (len(self.entries) >= most or size_bytes > LIMITS.size_bytes or shares > _FULL):
            return False
        self._most, self._size_bytes, self._shares = most, size_bytes, shares
        self.entries.append(entry)
        return True
