"""`receiver dismiss`: a person has dealt with the mistakes of the handler."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from orbit.mysql.lane import Lane
from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.terminal.examples import examples
from orbit.terminal.lines import printable
from receiver.commands.run import say, with_settings
from receiver.observe import mistakes
from receiver.settings import load_consume

if TYPE_CHECKING:
    from receiver.settings import ConsumeSettings


@click.command(epilog=examples("receiver dismiss"))
@with_settings(load_consume)
async def dismiss(settings: ConsumeSettings) -> None:
    """Stop reporting the handler's past mistakes.

    `receiver status` reports a write that was not part of its event's transaction until you run this, because rows may
    be doubled or missing. If the handler makes the mistake again, it is reported again.
    """
    configure_logging("WARNING")
    async with Lane(settings.dsn, name="receiver-dismiss") as lane:
        found = await mistakes.dismiss(lane, settings)
    for one in found:
        say(printable(one.mistake.title))
    write_lines(f"dismissed={len(found)}")
