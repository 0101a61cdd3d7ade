"""The identity of a row of the outbox, by which its task and that task's results name it. No I/O.

A restore can lose an order together with its row, and MySQL then gives the order's id to a new one. The new order may
also get the same key. So a key does not say which row has made a task, but `row_id` does.

An application's row gets a random id. A row that a replay writes again must get the same id again, so that one is made
of two digests: of its *writer*, such as the result that the handler has got, and of its request.

Stored rows and events have these texts, so their forms may not change.
"""

from __future__ import annotations

import hashlib
from typing import Final, NamedTuple, Self

from orbit.protocol.keys import is_random
from receiver.core.records.outbox.states import is_derived

_OF_RESULT: Final = "result-"
_OF_TASK: Final = "task-"
_DIGITS: Final = 16


class RowName(NamedTuple):
    """The member `outbox_row` of a task. The subscription is that of the relay's receiver, and so names the outbox.

    Rows of releases up to 0.14.0 have no id.
    """

    subscription_id: str
    row_id: str | None

    @classmethod
    def parse(cls, text: str | None) -> Self | None:
        if not text:
            return None
        subscription_id, _, row_id = text.partition("/")
        return cls(subscription_id, row_id or None)

    @property
    def text(self) -> str:
        return f"{self.subscription_id}/{self.row_id or ''}"

    @property
    def follows_result(self) -> bool:
        """Whether the row was committed with another result, and so comes back when that is stored again."""
        return (self.row_id or "").startswith(_OF_RESULT)


def repeatable_id(writer: str, request_sha256: str, *, follows_result: bool) -> str:
    of_writer = hashlib.sha256(writer.encode()).hexdigest()[:_DIGITS]
    return f"{_OF_RESULT if follows_result else _OF_TASK}{of_writer}-{request_sha256[:_DIGITS]}"


def is_task_of_row(key: str, row_id: str | None, name: RowName | None) -> bool:
    """Whether Orbit's task with this key, which has this `name`, was made for the same work as the row.

    This does not compare their arguments.
    """
    if is_random(key) or is_derived(key):  # no other work can get such a key
        return True
    if name is None:
        # A relay of 0.14.0 has sent the task, or none at all. A result's own row is the only one that may repeat it.
        return row_id is None or row_id.startswith((_OF_RESULT, _OF_TASK))
    return _without_request(row_id) == _without_request(name.row_id)


def _without_request(row_id: str | None) -> str | None:
    return row_id and row_id.rsplit("-", 1)[0]
