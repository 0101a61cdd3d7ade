"""What SHOW GRANTS says about the session's account. It is the only source that includes the active roles.

A grant can name its database by a pattern, as for LIKE. MySQL only uses one of those that match, and does not say
which.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit.mysql.transaction import Transaction

_ALL: Final = "ALL PRIVILEGES"
_SESSION: Final = Statement("SELECT DATABASE(), CURRENT_USER(), CURRENT_ROLE()")
_PARTIAL_REVOKES: Final = Statement("SHOW GLOBAL VARIABLES WHERE Variable_name = 'partial_revokes' AND Value = 'ON'")
_NAME: Final = r"""\*|`(?:[^`]|``)+`|"(?:[^"]|"")+"|\w+"""
_LINE: Final = re.compile(
    rf"(?P<verb>GRANT|REVOKE) (?P<privileges>[A-Z, ]+) ON (?:TABLE )?(?P<database>{_NAME})\.(?P<table>{_NAME}) "
)


class _Grant(NamedTuple):
    """`database` and `table` are None for all. Only a global grant can be partly revoked."""

    privileges: tuple[str, ...]
    database: str | None
    table: str | None
    is_revoked: bool

    def has(self, privilege: str) -> bool:
        return privilege in self.privileges or _ALL in self.privileges


class Account:
    """The session's account, as `user@host`, and the lines of SHOW GRANTS that concern its database. No I/O.

    With `partial_revokes`, MySQL takes the wildcards in a grant literally.
    """

    def __init__(self, database: str, name: str, lines: Iterable[str] = (), *, partial_revokes: bool = False) -> None:
        self.database, self.name = database, name
        self._has_patterns = not partial_revokes
        self._grants = [grant for line in lines if (grant := _parse(line)) and self._concerns_database(grant)]

    def has_on_all_tables(self, privilege: str) -> bool:
        """Whether it certainly has the privilege, also on the tables that it does not see otherwise."""
        globally = [each for each in self._grants if each.has(privilege) and (each.database is None or each.is_revoked)]
        if globally and not any(grant.is_revoked for grant in globally):
            return True
        used = self._of_database()
        patterns = {grant.database for grant in used}
        return bool(patterns) and patterns == {grant.database for grant in used if grant.has(privilege)}

    def may_have(self, privilege: str, tables: Collection[str]) -> bool:
        """Whether any grant gives it the privilege on one of these tables."""
        granted = (each for each in self._grants if not each.is_revoked and each.table in {None, *tables})
        return any(grant.has(privilege) for grant in granted)

    def grant(self, privileges: str) -> str:
        """Return the SQL that adds these privileges on the whole database.

        It repeats the names of the existing grants, because one with another name would hide those, or be hidden.
        """
        user, _, host = self.name.rpartition("@")
        names = sorted({str(grant.database) for grant in self._of_database()}) or [self.database]
        return "; ".join(f"GRANT {privileges} ON {_quote(name)}.* TO {_quote(user)}@{_quote(host)}" for name in names)

    def _of_database(self) -> list[_Grant]:
        return [each for each in self._grants if each.database and each.table is None and not each.is_revoked]

    def _concerns_database(self, grant: _Grant) -> bool:
        if grant.database is None:
            return True
        if grant.table is not None or not self._has_patterns:
            return grant.database == self.database
        # A backslash and the character after it are one token, which is never a wildcard.
        tokens = re.findall(r"\\.|[^\\]", grant.database, re.DOTALL)
        pattern = "".join({"_": ".", "%": ".*"}.get(token, re.escape(token[-1])) for token in tokens)
        return re.fullmatch(pattern, self.database, re.DOTALL) is not None


async def read_account(transaction: Transaction) -> Account:
    session, partial_revokes = await transaction.together((_SESSION, {}), (_PARTIAL_REVOKES, {}))
    ((database, name, roles),) = session.rows
    # A role's name can have a percent sign, which must not be taken for a placeholder.
    using_roles = "" if roles in {"NONE", "", None} else f" FOR CURRENT_USER() USING {roles}".replace("%", "%%")
    lines = await transaction.fetch(Statement(f"SHOW GRANTS{using_roles}"))
    return Account(database, name, (line for (line,) in lines), partial_revokes=bool(partial_revokes.rows))


def _parse(line: str) -> _Grant | None:
    """Return None for a role, a dynamic privilege, or one on columns or routines."""
    if (match := _LINE.match(line)) is None:
        return None
    privileges = tuple(privilege.strip() for privilege in match["privileges"].split(","))
    return _Grant(privileges, _unquote(match["database"]), _unquote(match["table"]), match["verb"] == "REVOKE")


def _unquote(name: str) -> str | None:
    if name[0] in '`"':
        return name[1:-1].replace(name[0] * 2, name[0])
    return None if name == "*" else name


def _quote(name: str) -> str:
    return f"`{name.replace('`', '``')}`"
