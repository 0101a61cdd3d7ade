"""`receiver dismiss`: a person has dealt with what cannot be repaired by a command."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.terminal.lines import printable
from receiver.commands.run import connected, say, with_settings
from receiver.flows.repairs import dismiss_chords, dismiss_lost
from receiver.observe import mistakes
from receiver.observe.beat import BeatStore
from receiver.observe.stalls.internal import find_cancelled_chords
from receiver.records.joins.states import JoinState
from receiver.records.outbox.rows import Outbox
from receiver.records.state import CALL_TIMEOUT_S
from receiver.restore.permanent_loss import PermanentLosses
from receiver.settings import load_consume_settings

if TYPE_CHECKING:
    from receiver.settings import ConsumeSettings


@with_settings(load_consume_settings)
async def dismiss(settings: ConsumeSettings) -> None:
    """Dismiss and name the lost results and chords, the mistakes, the changed tasks, and an abandoned schedule."""
    configure_logging("WARNING")
    async with connected(settings, "receiver-dismiss") as (client, lane):
        gone = await PermanentLosses(client, lane, settings.scope, settings.subscription_id).dismiss()
        found = await mistakes.dismiss(lane, settings)
        changed = await Outbox(lane, settings.credentials.queue_id).dismiss_changed()
        chords = await dismiss_lost(lane, settings.credentials.queue_id)
        cancelled = await find_cancelled_chords(client, lane, settings.subscription_id)
        chords += await dismiss_chords(lane, [chord.join for chord in cancelled], JoinState.RELEASED)
        schedule = await BeatStore(lane, settings.scope, budget_s=CALL_TIMEOUT_S).dismiss()
    if gone:
        say(f"at least {len(gone)} lost results")
    for one in found:
        say(printable(one.mistake.title))
    if changed:
        say(printable(f"tasks that had other arguments in a replay: {' '.join(changed)}"))
    if chords:
        say(printable(f"chords whose callbacks are lost: {' '.join(chords)}"))
    if schedule:
        say("no worker is in charge of Celery's schedule")
    write_lines(f"dismissed={len(found) + bool(gone) + bool(changed) + bool(chords) + schedule}")
