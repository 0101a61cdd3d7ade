"""`receiver bind`: give a subscription another name or database, or go on without a handler."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

import click
from msgspec import UNSET

from orbit.mysql.lane import Lane
from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.sdk import OrbitClient
from orbit.terminal.examples import examples
from receiver.commands.run import say, with_settings
from receiver.consume.run import find_subscription
from receiver.inbox.state import note_pruned
from receiver.settings import load_consume
from receiver.setup.binding import OLDER_NODE, rebind
from receiver.setup.probe import Probe
from receiver.setup.startup import CALL_S, check_at_start

if TYPE_CHECKING:
    from orbit.sdk import Binding
    from receiver.settings import ConsumeSettings


@click.command(epilog=examples("receiver bind"))
@with_settings(load_consume)
async def bind(settings: ConsumeSettings) -> None:
    """Bind the subscription to this name, database and handler.

    The first `receiver consume` does this by itself. Run it to change RECEIVER_NAME or the database, or to go on
    without RECEIVER_HANDLER. Stop the subscription's receivers first. Needs the permission events:manage.
    """
    configure_logging("WARNING")
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        Lane(settings.dsn, name="receiver-bind") as lane,
    ):
        before = (await find_subscription(client, settings)).binding
        await check_at_start(lane)
        others = await Probe(lane, **settings.for_store).other_names()
        bound = await rebind(client, lane, settings)
        if before is not UNSET and before.handler and before.name in others:
            # The new name's inbox is empty, but the user's tables are not. A repair would double their rows.
            await lane.run(partial(note_pruned, scope=settings.scope, until=datetime.now(UTC)), budget_s=CALL_S)
            say(f"earlier results were handled as {before.name}; a replay skips them like pruned ones")
    if bound is None:
        say(f"{OLDER_NODE}; the database has only recorded whether there is a handler")
        return
    write_lines(_line(bound))
    if before is not UNSET and before != bound:
        say(f"before: {_line(before)}")
        if before.database_id != bound.database_id:
            say("this is another inbox: an event that is delivered again or replayed reaches your handler again")


def _line(binding: Binding) -> str:
    return f"name={binding.name} database_id={binding.database_id} handler={str(binding.handler).lower()}"
