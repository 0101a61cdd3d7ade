"""The *hold*: the value in `receiver_state` which says that `receiver reprocess --rebuild` has not finished.

While it is set, nothing may be added to the receiver's inbox or removed from it. It outlasts the command's process,
because a table that is half refilled must not be written to either.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from receiver.core.records import state

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit.mysql.transaction import Transaction

HOLD_NOTE: Final = "rebuild"


class Hold(msgspec.Struct, frozen=True):
    """`owner` is the receiver name under which it is stored, and `command` continues its run.

    `replaces` is the hold of an unfinished rebuild that this one has taken over. That comes back if this one is refused
    before it has changed anything.
    """

    owner: str
    run: str
    tables: tuple[str, ...]
    command: str
    replaces: Hold | None = None

    @property
    def title(self) -> str:
        return f"rebuild of {', '.join(self.tables)} has not finished"

    @property
    def reason(self) -> str:
        """Why something else must wait."""
        return f"the {self.title}; unless it is still running, continue it with: {self.command}"


def parse_hold(text: str) -> Hold:
    return msgspec.json.decode(text, type=Hold)


async def read_hold(transaction: Transaction, queue_id: str, names: Sequence[str]) -> Hold | None:
    """Return the hold of the receiver that has or had these names. It locks nothing."""
    rows = await transaction.fetch(state.OF_OWNERS, {"owners": names, "queue_id": queue_id, "names": [HOLD_NOTE]})
    return next((parse_hold(value) for *_, value in rows if value), None)


async def lock_hold(transaction: Transaction, scope: Mapping[str, str]) -> Hold | None:
    text = await state.setdefault(transaction, scope, HOLD_NOTE, "")
    return parse_hold(text) if text else None


async def write_hold(transaction: Transaction, scope: Mapping[str, str], hold: Hold | None) -> None:
    await state.write(transaction, scope, HOLD_NOTE, "" if hold is None else msgspec.json.encode(hold).decode())
