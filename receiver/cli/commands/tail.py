"""`receiver tail`: print events as they are stored, like `tail -f`.

The command polls the inbox, so it sees the events of all running instances of this receiver.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import configure_logging
from orbit.runtime.output import reader_left
from orbit.runtime.shutdown import shutdown_signals
from orbit.terminal.lines import shown
from orbit.terminal.printer import Printer
from receiver.core.command.inspection import LEADING_EVENT_FIELDS, event_fields, open_tables
from receiver.core.command.run import print_stderr, with_settings
from receiver.core.settings import load_settings

if TYPE_CHECKING:
    from receiver.core.records.queries import Queries, StoredEvent
    from receiver.core.settings import Settings

PAGE_SIZE: Final = 200

POLL_INTERVAL_S: Final = 1.0
STOP_TIMEOUT_S: Final = 2.0


class Tail:
    """Finds newly stored events by comparing the newest ids with those of the previous poll.

    A timestamp would not do as the position, because several events can be stored at the same time.
    """

    def __init__(self, queries: Queries) -> None:
        self._queries = queries
        self._seen_ids: set[str] | None = None

    async def poll(self, initial_count: int) -> tuple[list[StoredEvent], bool]:
        """Return the events since the last call, oldest first, and whether some were left out.

        The first call returns at most `initial_count` events. Raises NotCommitted. Safe to cancel.
        """
        newest_ids = await self._queries.newest_ids(PAGE_SIZE)
        if self._seen_ids is None:
            new_ids, has_gap = newest_ids[:initial_count], False
        else:
            new_ids = [event_id for event_id in newest_ids if event_id not in self._seen_ids]
            # If all ids of the page are new, there may be more new events than it holds.
            has_gap = len(new_ids) == PAGE_SIZE
        events = await self._queries.events(new_ids)
        self._seen_ids = set(newest_ids)
        return events, has_gap


@with_settings(load_settings, inbox_suffices=True)
async def tail(settings: Settings, lines: int, *, as_json: bool) -> None:
    """Print the last `lines` events, and then new ones until a signal arrives."""
    configure_logging("WARNING")
    with shutdown_signals(STOP_TIMEOUT_S) as shutdown:
        await shutdown.unless(_follow(settings, lines, Printer(as_json, one_by_one=True)))


async def _follow(settings: Settings, lines: int, printer: Printer) -> None:
    """Poll and print until the pipe on stdout is closed. An outage of MySQL is reported once, and waited out."""
    async with open_tables(settings) as (queries, _):
        source = Tail(queries)
        is_unavailable = False
        while not reader_left():
            try:
                events, has_gap = await source.poll(lines)
            except NotCommitted as error:
                if not error.kind.is_transient:
                    raise
                if not is_unavailable:
                    print_stderr(f"{error}; trying again")
                is_unavailable = True
            else:
                is_unavailable = False
                if has_gap:
                    print_stderr(f"more than {PAGE_SIZE} events at a time; some are left out")
                for event in events:
                    printer.members(shown(event_fields(event), first=LEADING_EVENT_FIELDS))
            await asyncio.sleep(POLL_INTERVAL_S)
