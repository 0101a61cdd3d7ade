"""The check with which every command starts: are all tables there, in this release's version, and may we use them?

After it, code simply reads its tables, and an error is an error. There is one exception, which is decided here too.
An account that sees only the two tables of `schema.sql` can store results without a handler; see `Settings.inbox_only`.

Tables that a later release has added are not looked at, so its schema passes.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, TypeVar

from orbit.mysql.checks.tables import judge_shape
from orbit.mysql.lane import Lane
from receiver.core.records import fence
from receiver.core.records.catalog import find_missing_indexes, read_visible_tables
from receiver.core.records.grants import read_account
from receiver.core.records.migrate import STEPS
from receiver.core.records.schema import SHAPES, metadata
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.setup import StartRefused
from receiver.core.setup.startup import INIT_ADVICE, DatabaseRefused

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from sqlalchemy import Table

    from orbit.mysql.dsn import DSN
    from orbit.mysql.pool import LanePool
    from receiver.core.records.catalog import VisibleTable
    from receiver.core.records.grants import Account
    from receiver.core.settings import Settings

ALL_TABLES: Final = tuple(metadata.tables.values())
"""What a receiver that stores results writes. Its handler can use any feature, and that only shows in a call."""
INBOX_ONLY_EFFECT: Final = (
    "the account sees only the two tables of schema.sql, so refused results are only logged, no outbox is relayed, and"
    " neither a restore nor a second database is noticed"
)
INBOX_ONLY_ADVICE: Final = "for these, run `receiver migrate`, and grant SELECT, INSERT and UPDATE on all tables"

_READING: Final = ("SELECT",)
_WRITING: Final = ("SELECT", "INSERT", "UPDATE")

S = TypeVar("S", bound="Settings")


async def check_tables(lane: Lane | LanePool, *, writes: Collection[Table] = (), inbox_suffices: bool = False) -> bool:
    """Refuse unless the account can read all tables, and write those in `writes`. Return whether it is `inbox_only`.

    That mode is only accepted with `inbox_suffices`. With `writes`, a half-loaded dump is refused too. Raises
    StartRefused, DatabaseRefused if not even the inbox is there, and NotCommitted. Safe to cancel.
    """
    visible = await lane.read(read_visible_tables, budget_s=CALL_TIMEOUT_S)
    if absent := {name: shape for name, shape in SHAPES.items() if name not in visible}:
        raise DatabaseRefused(judge_shape(absent, {}, INIT_ADVICE).breaking)
    if inbox_suffices and visible.keys() == SHAPES.keys():
        return True
    account = await lane.read(read_account, budget_s=CALL_TIMEOUT_S)
    if refusal := find_refusal(visible, {table.name for table in writes}, account):
        raise StartRefused(refusal)
    if writes and await fence.TABLES.is_half_loaded(lane):
        raise StartRefused(fence.TABLES.loading_reason)
    return False


async def check_tables_of(dsn: DSN, *, writes: Collection[Table] = (), inbox_suffices: bool = False) -> bool:
    """Call `check_tables` on a connection of its own."""
    async with Lane(dsn, name="receiver-tables") as lane:
        return await check_tables(lane, writes=writes, inbox_suffices=inbox_suffices)


async def with_mode(settings: S, *, writes: Collection[Table] = (), inbox_suffices: bool) -> S:
    """Check the tables, and return the settings with `inbox_only` decided."""
    inbox_only = await check_tables_of(settings.dsn, writes=writes, inbox_suffices=inbox_suffices)
    return replace(settings, inbox_only=inbox_only)


def find_refusal(visible: Mapping[str, VisibleTable], writes: Collection[str], account: Account) -> str | None:
    """Return what is missing, and what to do about it, or None. No I/O."""
    grant = account.grant(", ".join(_WRITING if writes else _READING))
    for version, name in _find_missing(visible):
        return (
            f"this release needs version {STEPS[-1].version} of the receiver's tables, but the account only sees"
            f" version {version - 1}, which lacks {name}. Run `receiver migrate`, unless a backup is being restored:"
            " then wait until that is over, and run `receiver replay --missing`. If that exists, as an"
            f" administrator run: {grant}"
        )
    for name, table in visible.items():
        needed = _WRITING if name in writes else _READING
        if lacking := [privilege for privilege in needed if privilege not in table.privileges]:
            return f"the account lacks {', '.join(lacking)} on {name}; as an administrator, run: {grant}"
    for index in find_missing_indexes(visible):
        return f"{index.table} lacks the index {index.name}; run: receiver migrate"
    return None


def _find_missing(visible: Mapping[str, VisibleTable]) -> Iterator[tuple[int, str]]:
    """Yield the tables and columns that the account does not see, each with the version that has added it."""
    for step in STEPS:
        for table in step.shapes:
            if table not in visible:
                yield step.version, table
            elif step.column and step.column not in visible[table].columns:
                yield step.version, f"{table}.{step.column}"
