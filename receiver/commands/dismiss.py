"""`receiver dismiss`: a person has dealt with what cannot be repaired by a command."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.lane import Lane
from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.sdk import OrbitClient
from orbit.terminal.lines import printable
from receiver.commands.run import say, with_settings
from receiver.flows.repairs import dismiss_lost
from receiver.observe import mistakes
from receiver.outbox.rows import Outbox
from receiver.restore.gone import Gone
from receiver.settings import load_consume

if TYPE_CHECKING:
    from receiver.settings import ConsumeSettings


@with_settings(load_consume)
async def dismiss(settings: ConsumeSettings) -> None:
    """Dismiss the lost results and chords, the mistakes and the tasks that a replay has changed, and name them."""
    configure_logging("WARNING")
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        Lane(settings.dsn, name="receiver-dismiss") as lane,
    ):
        gone = await Gone(client, lane, settings.scope, settings.subscription_id).dismiss()
        found = await mistakes.dismiss(lane, settings)
        changed = await Outbox(lane, settings.credentials.queue_id).dismiss_changed()
        chords = await dismiss_lost(lane, settings.credentials.queue_id)
    if gone:
        say(f"at least {len(gone)} lost results")
    for one in found:
        say(printable(one.mistake.title))
    if changed:
        say(printable(f"tasks that had other arguments in a replay: {' '.join(changed)}"))
    if chords:
        say(printable(f"chords whose callbacks are lost: {' '.join(chords)}"))
    write_lines(f"dismissed={len(found) + bool(gone) + bool(changed) + bool(chords)}")
