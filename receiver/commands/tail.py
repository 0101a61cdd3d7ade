"""`receiver tail`: print events when they are stored, by any instance."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import configure_logging
from orbit.runtime.output import reader_left
from orbit.runtime.shutdown import shutdown_signals
from orbit.terminal.lines import shown
from orbit.terminal.printer import Printer
from receiver.commands.reading import EVENT_FIRST, members_of, open_tables
from receiver.commands.run import say, with_settings
from receiver.settings import load_settings

if TYPE_CHECKING:
    from receiver.records.queries import Queries, StoredEvent
    from receiver.settings import Settings

PAGE_SIZE: Final = 200
"""At most this many events are read at a time."""

PAUSE_S: Final = 1.0
STOP_S: Final = 2.0


class Tail:
    """Finds new events by comparing the newest ids between calls.

    A time would not do as the position, because several events can be stored at the same time.
    """

    def __init__(self, queries: Queries) -> None:
        self._queries = queries
        self._seen: set[str] | None = None

    async def poll(self, first: int) -> tuple[list[StoredEvent], bool]:
        """Return the events since the last call, oldest first, and whether some were left out.

        The first call returns at most `first` events. Raises NotCommitted and TooLarge. Safe to cancel.
        """
        newest = await self._queries.newest_ids(PAGE_SIZE)
        if self._seen is None:
            chosen, missed = newest[:first], False
        else:
            chosen = [event_id for event_id in newest if event_id not in self._seen]
            missed = len(chosen) == PAGE_SIZE
        events = await self._queries.events(chosen)
        self._seen = set(newest)
        return events, missed


@with_settings(load_settings)
async def tail(settings: Settings, lines: int, *, as_json: bool) -> None:
    """Print the last `lines` events, and then new ones until a signal arrives."""
    configure_logging("WARNING")
    with shutdown_signals(STOP_S) as shutdown:
        await shutdown.unless(_follow(settings, lines, Printer(as_json, one_by_one=True)))


async def _follow(settings: Settings, lines: int, out: Printer) -> None:
    async with open_tables(settings) as (queries, _):
        source = Tail(queries)
        away = False
        while not reader_left():
            try:
                events, missed = await source.poll(lines)
            except NotCommitted as error:
                if not error.kind.is_transient:
                    raise
                if not away:
                    say(f"{error}; trying again")
                away = True
            else:
                away = False
                if missed:
                    say(f"more than {PAGE_SIZE} events at a time; some are left out")
                for event in events:
                    out.members(shown(members_of(event), first=EVENT_FIRST))
            await asyncio.sleep(PAUSE_S)
