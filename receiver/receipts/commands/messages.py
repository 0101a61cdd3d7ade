"""The commands for the messages of `first_time`: `show message` and `prune --messages`. They need no Orbit."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.runtime.output import write_lines
from orbit.terminal.lines import word
from orbit.terminal.printer import Printer
from receiver.core.command.pruning import ACCOUNT_ADVICE
from receiver.core.command.run import EXIT_FAILURE, fail, print_stderr, read_settings, run_or_exit
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.repair import RepairRefused
from receiver.core.settings import DSN_VARIABLE, PRUNE_DSN_VARIABLE, load_dsn, load_prune_dsn
from receiver.receipts.message_search import Lookup, MessageSearch, parse_lookups, search_messages
from receiver.receipts.retention.databases import other_aliases, remove_messages_in
from receiver.receipts.retention.messages import OldMessages
from receiver.receipts.retention.one_message import remove_message

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

_NOT_RECORDED: Final = (
    "no such message is recorded: check the spelling and case of the source and the key;"
    " if they are right, it was never committed, or it has been pruned"
)
_AFTER_REMOVAL: Final = (
    "If its failed task is still kept, press Retry on the dashboard instead of having the message resent.\n"
    "Without its key, the next copy of this message counts as new, so any work that was already done is repeated.\n"
    "A Celery task runs again, even with the same id and with once. Do not retry the earlier task as well.\n"
    "If that task was cancelled, its id can stay revoked for three hours (CELERY_WORKER_REVOKE_EXPIRES),"
    " and a resend in that time is dropped.\n"
    "An App task with the same key does not run again while the earlier one is kept. Retry that one instead."
)


def show_message(key: str, *, source: str | None, as_json: bool) -> None:
    """Print each message with this key. Exit with 1 if there is none, or if a database could not be searched."""
    dsn = read_settings(load_dsn)
    warn_of_weak_tls(dsn, DSN_VARIABLE)
    search = run_or_exit(_search(dsn, parse_lookups(key) if source is None else [Lookup(source, key)]))
    printer = Printer(as_json)
    for message, alias in search.found.items():
        received_at = format_time(message.received_at)
        fields = {"source": message.source, "key": message.key, "received_at": received_at, "database": alias}
        printer.members({name: word(value) for name, value in fields.items() if value})
    if search.gaps:
        fail("; ".join(search.gaps), EXIT_FAILURE)
    if not search.found:
        fail(_NOT_RECORDED, EXIT_FAILURE)


async def _search(dsn: DSN, lookups: list[Lookup]) -> MessageSearch:
    async with Lane(dsn, name="receiver-queries") as lane:
        return await search_messages(lane, lookups)


def prune_message(source: str, key: str, *, dry_run: bool) -> None:
    """Remove one message, and say what its resend will do. Exit with 1 if there is none, or if it may remain."""
    dsn, variable = _load_message_account()
    count, obstacles = run_or_exit(remove_message(dsn, source, key, dry_run=dry_run), variable)
    write_lines(f"{'would_remove' if dry_run else 'removed'}_messages={count}")
    if count:
        print_stderr(_AFTER_REMOVAL)
    if obstacles:
        fail(f"a resend may still be skipped: {'; '.join(obstacles)}", EXIT_FAILURE)
    if not count:
        fail("no message has this source and key; to search all sources, run: receiver show message KEY", EXIT_FAILURE)


def _load_message_account() -> tuple[DSN, str]:
    dsn = read_settings(load_prune_dsn)
    dsn, variable = (read_settings(load_dsn), DSN_VARIABLE) if dsn is None else (dsn, PRUNE_DSN_VARIABLE)
    warn_of_weak_tls(dsn, variable)
    return dsn, variable


def prune_messages(older_than: timedelta, *, dry_run: bool) -> None:
    dsn, variable = _load_message_account()
    count = run_or_exit(_remove_messages(dsn, older_than, dry_run=dry_run), variable)
    for alias in other_aliases():
        count += run_or_exit(_remove_other_messages(alias, older_than, dry_run=dry_run))
    write_lines(f"{'would_remove' if dry_run else 'removed'}_messages={count}")


async def _remove_other_messages(alias: str, older_than: timedelta, *, dry_run: bool) -> int:
    """A failure does not fail the command, because the project may never call `first_time` in this database."""
    try:
        return await remove_messages_in(alias, older_than, dry_run=dry_run)
    except RepairRefused as error:
        print_stderr(str(error))
        return 0


async def _remove_messages(dsn: DSN, older_than: timedelta, *, dry_run: bool) -> int:
    async with Lane(dsn, name="receiver-prune") as lane:
        messages = OldMessages(lane, older_than)
        try:
            return await (messages.count() if dry_run else messages.remove(partial(lane.run, budget_s=CALL_TIMEOUT_S)))
        except NotCommitted as error:
            if error.errno != TABLE_DENIED:
                raise
            raise RepairRefused(f"old messages stay; {ACCOUNT_ADVICE} SELECT and DELETE on receiver_messages") from None
