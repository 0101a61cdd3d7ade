"""`receiver bind`: tie a subscription to the current receiver name, database and handler."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import UNSET

from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from receiver.core.command.run import connect_orbit_and_database, print_stderr, with_settings
from receiver.core.consume.subscription import find_subscription
from receiver.core.settings import load_consume_settings
from receiver.core.setup.binding import read_database_identity, rebind
from receiver.core.setup.senders import TAKE_OVER_ADVICE, Senders, describe_other_senders
from receiver.core.setup.startup import check_at_start
from receiver.core.setup.tables import ALL_TABLES, check_tables

if TYPE_CHECKING:
    from orbit.sdk import Binding
    from receiver.core.settings import ConsumeSettings


@with_settings(load_consume_settings)
async def bind(settings: ConsumeSettings, *, take_outbox: bool) -> None:
    """Bind the subscription, print the new binding, and warn of what the change means for the user's handler."""
    configure_logging("WARNING")
    async with connect_orbit_and_database(settings, "receiver-bind") as (client, lane):
        subscription = await find_subscription(client, settings)
        await check_tables(lane, writes=ALL_TABLES)
        await check_at_start(lane)
        other_senders = await Senders(client, lane, settings).find_others()
        database = await read_database_identity(lane, settings)
        new = await rebind(client, lane, settings, takes_outbox=take_outbox)
    if other_senders and take_outbox:
        print_stderr(
            "from its next start, this receiver submits the outbox's tasks. Those that were waiting are set aside,"
            " because the other application may have submitted them; to decide about them, run: receiver outbox list"
        )
    elif other_senders:
        print_stderr(f"{describe_other_senders(other_senders)}; {TAKE_OVER_ADVICE}")
    old = subscription.binding
    write_lines(_format_binding(new))
    if old is not UNSET and old != new:
        print_stderr(f"before: {_format_binding(old)}")
        if old.handler and not new.handler:
            print_stderr(
                "results are now stored without your handler; to undo that, set RECEIVER_HANDLER and run this again"
            )
        if old.handler and old.name != new.name:
            print_stderr(f"your handler does not get the results again that this database has stored as {old.name}")
        # After a mere rename, the events under the old name are still recognised, even if `database_id` is new. But an
        # old name is only remembered if a handler has run under it.
        keeps_stored_rows = old.name != new.name and old.location == new.location and old.handler
        if database.is_copy:
            if not settings.embedded:  # otherwise, each of the two has its own Orbit
                print_stderr(
                    f"no receiver of this subscription starts on {database.home} any more; to fetch the results that"
                    " were stored there after the copy was made, run: receiver replay --missing"
                )
        elif old.database_id != new.database_id and not keeps_stored_rows:
            print_stderr(
                "this is another inbox: an event that is delivered again or replayed reaches your handler again"
            )


def _format_binding(binding: Binding) -> str:
    return f"name={binding.name} database_id={binding.database_id} handler={str(binding.handler).lower()}"
