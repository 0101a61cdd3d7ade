"""`receiver dismiss`: clear the reports of past problems that no command can repair.

`receiver status` keeps reporting such a problem until an operator has dealt with it and runs this command.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.terminal.lines import printable
from receiver.celery.beat.status import BeatStore
from receiver.core.command.run import connect_orbit_and_database, print_stderr, with_settings
from receiver.core.observe import mistakes
from receiver.core.records.join_states import JoinState
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.settings import load_consume_settings
from receiver.flows.repairs import dismiss_chords, dismiss_lost
from receiver.flows.stalls.internal import find_cancelled_chords

if TYPE_CHECKING:
    from receiver.core.settings import ConsumeSettings


@with_settings(load_consume_settings)
async def dismiss(settings: ConsumeSettings) -> None:
    configure_logging("WARNING")
    async with connect_orbit_and_database(settings, "receiver-dismiss") as (client, lane):
        lost_results = await PermanentLosses(client, lane, settings.scope, settings.subscription_id).dismiss()
        handler_mistakes = await mistakes.dismiss(lane, settings)
        changed_keys = await Outbox(lane, settings.credentials.queue_id).dismiss_changed()
        # Members of these chords have finished, but the chord itself was never written.
        lost_chords = await dismiss_lost(lane, settings.credentials.queue_id)
        # For these, the internal task that sends the callback was cancelled in Orbit.
        cancelled = await find_cancelled_chords(client, lane, settings.subscription_id)
        lost_chords += await dismiss_chords(lane, [chord.join for chord in cancelled], JoinState.RELEASED)
        had_leaderless_schedule = await BeatStore(lane, settings.scope, budget_s=CALL_TIMEOUT_S).dismiss()
    if lost_results:
        print_stderr(f"at least {len(lost_results)} lost results")
    for recorded in handler_mistakes:
        print_stderr(printable(recorded.mistake.title))
    if changed_keys:
        print_stderr(printable(f"tasks that had other arguments in a replay: {' '.join(changed_keys)}"))
    if lost_chords:
        print_stderr(printable(f"chords whose callbacks are lost: {' '.join(lost_chords)}"))
    if had_leaderless_schedule:
        print_stderr("no worker is in charge of Celery's schedule")
    # This counts reports. Each mistake of the handler is one, and each other kind of problem is one in all.
    count = len(handler_mistakes) + bool(lost_results) + bool(changed_keys) + bool(lost_chords)
    write_lines(f"dismissed={count + had_leaderless_schedule}")
