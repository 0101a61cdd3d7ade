"""Delete one message of `first_time`, whatever its age, so that a resend counts as new."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from receiver.core.records.access import RowReader, execute_each
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.settings import PRUNE_DSN_VARIABLE, SETTINGS_ERRORS
from receiver.django.config import load_alias_dsn
from receiver.receipts.records import old_messages
from receiver.receipts.records.message_search import StoredMessage, read_messages
from receiver.receipts.retention.databases import describe_database, has_messages, may_prune, other_aliases

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN


class Removal(NamedTuple):
    """How many rows were deleted, and why others may remain."""

    removed: int
    obstacles: list[str]


async def remove_message(dsn: DSN, source: str, key: str, *, dry_run: bool) -> Removal:
    """Delete the message in the receiver's database, and in a Django project's other ones. Safe to cancel."""
    removed: set[StoredMessage] = set()
    protected: dict[StoredMessage, str] = {}
    reasons: dict[str, str] = {}
    for alias in ("", *other_aliases()):
        try:
            async with Lane(load_alias_dsn(alias) if alias else dsn, name="receiver-prune") as lane:
                if alias and not await has_messages(lane):
                    continue
                for message in await read_messages(RowReader(lane, {}, CALL_TIMEOUT_S), source, key):
                    if alias and not await may_prune(lane):
                        protected[message] = alias
                        continue
                    if not dry_run:
                        delete = partial(execute_each, statement=old_messages.DELETE_AS_READ, rows=[message])
                        await lane.run(delete, budget_s=CALL_TIMEOUT_S)
                    removed.add(message)
        except DatabaseError as error:
            account = "use an account" if alias else f"set {PRUNE_DSN_VARIABLE} to an account"
            advice = f"{account} with SELECT and DELETE on receiver_messages"
            reasons[alias] = advice if error.errno == TABLE_DENIED else str(error)
        except SETTINGS_ERRORS as error:
            reasons[alias] = str(error)
    # A replica can still show the row that was deleted through another alias.
    for message in protected.keys() - removed:
        reasons[protected[message]] = "it has the key, but is read-only or has a receiver of its own"
    return Removal(len(removed), [f"{describe_database(alias)}: {reason}" for alias, reason in reasons.items()])
