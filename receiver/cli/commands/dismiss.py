"""`receiver dismiss`: clear the reports of past problems that no command can repair.

`receiver status` keeps reporting such a problem until an operator has dealt with it and runs this command.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.terminal.lines import printable
from receiver import features
from receiver.core.command.run import connect_orbit_and_database, print_stderr, with_settings
from receiver.core.observe import mistakes
from receiver.core.restore.fence import Fence
from receiver.core.restore.gap import end_gap_if_empty
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.settings import load_consume_settings

if TYPE_CHECKING:
    from receiver.core.settings import ConsumeSettings


@with_settings(load_consume_settings)
async def dismiss(settings: ConsumeSettings) -> None:
    configure_logging("WARNING")
    async with connect_orbit_and_database(settings, "receiver-dismiss") as (client, lane):
        await Fence.joined(lane, settings.scope)  # half-restored tables do not show what is lost
        lost_results = await PermanentLosses(client, lane, settings.scope, settings.subscription_id).dismiss()
        reports = [f"at least {len(lost_results)} lost results"] if lost_results else []
        reports += [recorded.mistake.title for recorded in await mistakes.dismiss(lane, settings)]
        for feature in features.installed():
            reports += await feature.dismiss(settings, client, lane)
        gap = await end_gap_if_empty(client, lane, settings.scope, settings.subscription_id)
        # Whoever follows the advice for another problem does not mean to give up results that can still be fetched.
        is_gap_kept = gap is not None and gap.can_be_fetched and bool(reports)
        if gap is not None and not is_gap_kept:
            await client.end_gap(settings.subscription_id, gap.number, fetched=False)
            reports.append(gap.title)
    for report in reports:
        print_stderr(printable(report))
    if is_gap_kept:
        print_stderr("the results that a closed subscription has missed are not dismissed; see: receiver status")
    write_lines(f"dismissed={len(reports)}")
