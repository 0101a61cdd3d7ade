"""Notice that tables were dropped and created again, as the restore of a dump does it with one after the other.

Meanwhile, some tables have gone back and others have not, so whatever is stored ends up twice or not at all. Nothing
tells when a restore is over, so a person must.

MySQL also gives a table a new CREATE_TIME for ALTER TABLE. That differs from a restore in that it changes the table's
definition. A transaction that has written to a table keeps it from being dropped, so a look at its end misses nothing.

The tables in use are also noted in `receiver_state`, so that a restore of only some of them shows although no receiver
ran at the time.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from hashlib import sha256
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.connection.session import SERVER_ID
from orbit.mysql.statement import Statement
from receiver.inbox import state
from receiver.inbox.calls import UPTIME
from receiver.inbox.schema import SHAPES

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from orbit.mysql.transaction import Transaction

OVER: Final = "restore_over"
"""In `receiver_state`: the times of the tables at the last `receiver replay`."""
IN_USE: Final = "tables_in_use"
"""In `receiver_state`: a `_Note`."""
_NOTED_MOST: Final = 400  # these fit into a value

_TABLES: Final = (
    f"SELECT {SERVER_ID}, TABLE_NAME, CAST(CREATE_TIME AS CHAR) FROM information_schema.TABLES"  # noqa: S608 - constant
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_TYPE = 'BASE TABLE'"
)
_ALL: Final = Statement(_TABLES)
_NAMED: Final = Statement(f"{_TABLES} AND TABLE_NAME IN (%s)", ("names",))
_NEWEST: Final = Statement(f"{_TABLES} ORDER BY CREATE_TIME DESC LIMIT 600")  # these fit into a value
_PARTS: Final = {
    "TABLES": "ENGINE, TABLE_COLLATION, CREATE_OPTIONS, TABLE_COMMENT",
    "COLUMNS": "COLUMN_NAME, ORDINAL_POSITION, COLUMN_TYPE, IS_NULLABLE, COLUMN_DEFAULT, COLLATION_NAME, EXTRA,"
    " COLUMN_COMMENT",
    "STATISTICS": "INDEX_NAME, SEQ_IN_INDEX, COLUMN_NAME, NON_UNIQUE, IS_VISIBLE",
    "TABLE_CONSTRAINTS": "CONSTRAINT_NAME, CONSTRAINT_TYPE",
    "PARTITIONS": "PARTITION_NAME, PARTITION_DESCRIPTION",
}
# SHOW CREATE TABLE would fail for a table that was just dropped, or of which the account may only use some columns.
_DEFINITIONS: Final = [
    Statement(
        f"SELECT TABLE_NAME, {columns} FROM information_schema.{view}"  # noqa: S608 - constants
        " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN (%s)",
        ("names",),
    )
    for view, columns in _PARTS.items()
]


@dataclass(slots=True)
class _Table:
    created: str
    definition: str
    recreated: bool = False


class _Note(msgspec.Struct, frozen=True):
    """The time of creation and the definition of each table in use, as a receiver or a replay last saw them."""

    server: str = ""
    tables: dict[str, tuple[str, str]] = {}

    @classmethod
    def of(cls, text: str | None) -> _Note:
        return msgspec.json.decode(text, type=cls) if text else cls()

    def spared(self, now: _Note) -> list[str]:
        """If some tables were created again since, return those that were not."""
        pairs = {name: (then, now.tables[name]) for name, then in self.tables.items() if name in now.tables}
        if now.server == self.server and any(a != b and a[1] == b[1] for a, b in pairs.values()):
            return sorted(name for name, (a, b) in pairs.items() if a == b)
        return []


class Tables:
    """What one process has seen of its database's tables. The methods raise StatementFailed, and are safe to cancel."""

    def __init__(self) -> None:
        self._server = ""
        self._server_since = 0.0
        self._known: dict[str, _Table] = {}
        self._used: set[str] = {name.upper() for name in SHAPES}
        self.spared: list[str] = []
        """Those that were not created again when the others last were. A whole restore leaves none."""

    def recreated(self, over: str | None = None) -> list[str]:
        """Return those of ours, and of those that the handler has written to, that were created again. No I/O.

        `over` is the value of OVER, with which a person has accepted the tables as they were then.
        """
        found = {name: one for name, one in self._known.items() if one.recreated}
        if any(name.upper() in self._used for name in found):
            self.spared = sorted(name for name in self._known.keys() - found.keys() if name.upper() in self._used)
        accepted = msgspec.json.decode(over, type=dict[str, str]) if found and over else {}
        for name, one in found.items():
            one.recreated = accepted.get(name) != one.created
        return sorted(name for name, one in found.items() if one.recreated and name.upper() in self._used)

    def use_noted(self, noted: str | None) -> bool:
        """Also watch the tables in a value of IN_USE, which other processes have written to. Return if any is new."""
        unused = {name.upper() for name in _Note.of(noted).tables} - self._used
        self._used |= unused
        return bool(unused)

    def to_note(self, noted: str | None) -> str | None:
        """Return the next value of IN_USE, or None if it stays. One that shows a partial restore stays for a person."""
        if self.use_noted(noted):
            return None  # the next look includes them
        then = _Note.of(noted)
        used = sorted(name for name in self._known if name.upper() in self._used)[:_NOTED_MOST]
        now = _Note(self._server, {name: (self._known[name].created, self._known[name].definition) for name in used})
        return None if now == then or then.spared(now) else msgspec.json.encode(now).decode()

    def accept(self) -> None:
        """Take the tables as they were last seen."""
        for one in self._known.values():
            one.recreated = False

    async def look(self, transaction: Transaction, written: Collection[str] | None = None) -> None:
        """Look at all tables, or only at ours and those that the handler has `written` to, now or earlier."""
        self._used.update(written or ())
        if written is None or not self._known:
            rows = await transaction.fetch(_ALL)
        else:
            names = {*SHAPES, *(name for name in self._known if name.upper() in self._used)}
            rows = await transaction.fetch(_NAMED, {"names": sorted(names)})
        if rows and rows[0][0] != self._server:  # after a failover, the same tables have other times
            self._server, self._known = rows[0][0], {name: one for name, one in self._known.items() if one.recreated}
            self._server_since = asyncio.get_running_loop().time()
        times = {name: at for _, name, at in rows if name not in self._known or self._known[name].created != at}
        for name, definition in (await _definitions(transaction, list(times)) if times else {}).items():
            known = self._known.setdefault(name, _Table(times[name], definition))
            if known.created != times[name]:  # unless it is new, or another transaction has just seen it
                known.recreated |= definition == known.definition
                known.created, known.definition = times[name], definition

    async def same_server(self, transaction: Transaction, since: float) -> bool:
        """Return whether there was neither a failover nor a restart since this time of the event loop."""
        await self.look(transaction)
        passed_s = asyncio.get_running_loop().time() - since
        uptimes = await transaction.fetch(UPTIME)  # none on a server that does not tell
        return self._server_since < since and all(int(up_s) >= int(passed_s) for _, up_s in uptimes)


async def declare_over(transaction: Transaction, scope: Mapping[str, str]) -> None:
    """Let running receivers accept the tables as they are now."""
    times = {name: created for _, name, created in await transaction.fetch(_NEWEST)}
    await state.write(transaction, scope, OVER, msgspec.json.encode(times).decode())


async def spared_since_note(transaction: Transaction, scope: Mapping[str, str]) -> list[str]:
    """If only some tables were created again since the note was written, return the others."""
    then = _Note.of(await state.read(transaction, scope, IN_USE))
    rows = await transaction.fetch(_NAMED, {"names": sorted(then.tables)}) if then.tables else []
    times = {name: at for _, name, at in rows if name in then.tables and then.tables[name][0] != at}
    if not times:
        return []
    changed = {name: (times[name], one) for name, one in (await _definitions(transaction, list(times))).items()}
    same = {name: then.tables[name] for _, name, _ in rows if name in then.tables}
    return then.spared(_Note(rows[0][0], same | changed))


async def _definitions(transaction: Transaction, names: list[str]) -> dict[str, str]:
    parts: dict[str, set[str]] = {name: set() for name in names}
    for statement in _DEFINITIONS:
        for row in await transaction.fetch(statement, {"names": names}):
            parts.get(row[0], set()).add(repr(row))
    return {name: sha256(repr(sorted(rows)).encode()).hexdigest()[:16] for name, rows in parts.items()}
