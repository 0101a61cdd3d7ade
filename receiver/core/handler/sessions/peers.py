"""Refuses what the application's connections could notice of each other, now that they share one. No I/O.

They are the joined connections of SQLAlchemy, and Django's.
"""

from __future__ import annotations

import re
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from receiver.core.handler.sql.dbapi import OPEN_SAVEPOINTS, is_own_query
from receiver.core.orm.writes import is_write

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from receiver.core.handler.sessions.joined_call import SharedConnection
    from receiver.core.handler.sql.guard import Savepoint

_SHARES_VARIABLES: Final = (
    "your code uses @variables, which two open connections would share inside the shared transaction: let the"
    " second place use the first one's session or its connection(), or commit that session first"
)
_SHARES_WITH_DJANGO: Final = (
    "your code uses @variables, which Django and SQLAlchemy would share inside the shared transaction: make the writes"
    " of the one that sets none first"
)
_UNDOES_COMMIT: Final = (
    "the rollback of Django's atomic() would also undo what SQLAlchemy has committed inside it: move that code out of"
    " the atomic block"
)
_USER_VARIABLE: Final = re.compile(r"(?<!@)@(?!@)")


class Peers:
    """`open` has the joined connections of a call that are not closed, and `last_sender` the one that has sent last."""

    def __init__(self, dbapi: SharedConnection) -> None:
        self._dbapi = dbapi
        self.open: set[Any] = set()
        self.last_sender: object = None
        self.have_committed_rows = False
        """Whether the code, also through Django, expects other connections to see rows that it has written."""
        self._joined_use_variables = self._django_uses_variables = False
        self._savepoints_of_django: set[Savepoint] = set()
        self._around_commits: dict[Savepoint, int] = {}
        """Those of them in which a joined connection has committed rows, with their rollbacks until then."""

    def uses_variable(self, sql: str) -> bool:
        return "@" in sql and _USER_VARIABLE.search(self._dbapi.guard.mask(sql)) is not None

    def check_joined(self, statements: Sequence[str]) -> None:
        """Raise NotAllowed unless a joined connection may send these."""
        self._joined_use_variables |= any(map(self.uses_variable, statements))
        if self._joined_use_variables and len(self.open) > 1 and not is_own_query():
            self._dbapi.refuse(_SHARES_VARIABLES)
        if self._django_uses_variables and any(map(is_write, statements)):
            self._dbapi.refuse(_SHARES_WITH_DJANGO)

    def note_commit(self) -> None:
        """Note that a joined connection has committed rows."""
        self.have_committed_rows = True
        for savepoint in self._savepoints_of_django.intersection(OPEN_SAVEPOINTS.get()):
            self._around_commits.setdefault(savepoint, savepoint.rollbacks)

    @contextmanager
    def django_sending(self, statements: Sequence[str]) -> Iterator[None]:
        """Enclose the guard's look at Django's statements. Raises NotAllowed."""
        self._django_uses_variables |= any(map(self.uses_variable, statements))
        if self._joined_use_variables and any(map(is_write, statements)):
            self._dbapi.refuse(_SHARES_WITH_DJANGO)
        before = OPEN_SAVEPOINTS.get()
        yield
        if (after := OPEN_SAVEPOINTS.get()) is not before:
            self._savepoints_of_django = {
                each for each in after if each in self._savepoints_of_django or each not in before
            }
        if any(savepoint.rollbacks != earlier for savepoint, earlier in self._around_commits.items()):
            self._dbapi.fail_with(_UNDOES_COMMIT)  # it is not raised, because it would hide the block's own exception
