"""`receiver bind`: give a subscription another name or database, or go on without a handler."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import UNSET

from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from receiver.commands.run import connected, say, with_settings
from receiver.consume.run import find_subscription
from receiver.settings import load_consume_settings
from receiver.setup.binding import NODE_CANNOT_BIND, rebind
from receiver.setup.startup import check_at_start

if TYPE_CHECKING:
    from orbit.sdk import Binding
    from receiver.settings import ConsumeSettings


@with_settings(load_consume_settings)
async def bind(settings: ConsumeSettings) -> None:
    """Bind the subscription, and say what has changed."""
    configure_logging("WARNING")
    async with connected(settings, "receiver-bind") as (client, lane):
        subscription = await find_subscription(client, settings)
        await check_at_start(lane)
        after = await rebind(client, lane, settings, subscription)
    if after is None or after.binding is UNSET:
        say(f"{NODE_CANNOT_BIND}; the database has only recorded whether there is a handler")
        return
    before, bound = subscription.binding, after.binding
    write_lines(_line(bound))
    if before is not UNSET and before != bound:
        say(f"before: {_line(before)}")
        if before.handler and not bound.handler:
            say("results are now stored without your handler; to undo that, set RECEIVER_HANDLER and run this again")
        if before.handler and before.name != bound.name:
            say(f"your handler does not get the results again that this database has stored as {before.name}")
            if after.earlier_names is UNSET:
                say("this Orbit does not remember that name: do not restore a backup from before this command")
        same_rows = before.name != bound.name and before.location == bound.location and before.handler
        if before.database_id != bound.database_id and not same_rows:
            say("this is another inbox: an event that is delivered again or replayed reaches your handler again")


def _line(binding: Binding) -> str:
    return f"name={binding.name} database_id={binding.database_id} handler={str(binding.handler).lower()}"
