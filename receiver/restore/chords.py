"""Give up the chords that a replay has sent under another id than the first call did.

Celery draws the id of a chord's group anew in each call. The members' keys are the same, so they are not sent again,
and they report to the first id. The new join would wait for ever. Nothing is lost in silence by closing it: the first
chord has either sent its callback, or `status` names it as lost once a member has ended.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from receiver.encryption.cipher import Damaged, KeyMissing
from receiver.encryption.messages import with_plain_texts
from receiver.records.joins import changes
from receiver.records.joins.states import OPEN, join_id_of
from receiver.records.outbox import transitions
from receiver.records.outbox.replayed import UNCHECKED

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit.mysql.transaction import Transaction

SUPERSEDED: Final = "a replay has sent this chord again, but its members belong to the first one"

_GROUP: Final = re.compile(rb'"(?:group|group_id)\\?":\s*\\?"([0-9a-f-]{36})\\?"')
"""A member names its group in a header. An earlier step of a member names it in its body, which is JSON in a string."""


def groups_only_in(replayed: bytes, first: bytes) -> set[str]:
    """Return the groups that a replayed message names, but the one in Orbit does not. No I/O.

    Without the keys of both, only what is readable is compared.
    """
    with suppress(KeyMissing, Damaged):
        replayed, first = with_plain_texts(replayed), with_plain_texts(first)
    return {group.decode() for group in _GROUP.findall(replayed) if group not in first}


async def give_up(groups: Collection[str], tx: Transaction) -> None:
    """Discard the chords of these groups, if a replay has written them. Safe to cancel and to repeat."""
    for join in await changes.lock(tx, [join_id_of(one) for one in groups]):
        row = {"key": join.key, "queue_id": join.queue_id, "reason": SUPERSEDED, "unchecked": UNCHECKED}
        if join.state in OPEN and (await tx.execute(transitions.DISCARD_SUPERSEDED, row)).rowcount:
            await changes.close(tx, join)
