"""`receiver dismiss`: clear the reports of past problems, or give up results that an option names.

`receiver status` keeps reporting such a problem until an operator has dealt with it and runs this command.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.http.permissions import Permission, with_option
from orbit.protocol.http.replay import EARLIER_GAP
from orbit.runtime.logs import configure_logging
from orbit.runtime.output import write_lines
from orbit.terminal.lines import printable
from receiver import features
from receiver.core.command.run import connect_orbit_and_database, print_stderr, with_settings
from receiver.core.observe import mistakes
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.records.unhandled import give_up
from receiver.core.repair import RepairRefused
from receiver.core.restore.fence import Fence
from receiver.core.restore.gap import MissedKind, end_empty, find_missed, read_reports
from receiver.core.restore.loss import LossCheck
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.settings import load_consume_settings
from receiver.core.setup.binding import require_bound_database
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.settings import ConsumeSettings


@with_settings(load_consume_settings)
async def dismiss(settings: ConsumeSettings, *, missing: bool, gap: bool, earlier: bool, unhandled: bool) -> None:
    configure_logging("WARNING")
    options = {MissedKind.GAP: gap, MissedKind.EARLIER: earlier, MissedKind.UNHANDLED: unhandled}
    kinds = [kind for kind, is_given in options.items() if is_given]
    async with connect_orbit_and_database(settings, "receiver-dismiss") as (client, lane):
        await require_bound_database(client, settings.subscription_id, lane, settings.scope)
        await Fence.joined(lane, settings.scope)  # half-restored tables do not show what is lost
        if kinds or missing:
            await _require_manage(client)
            subscription = await client.get_subscription(settings.subscription_id)
            earlier_names = (await read_names(lane, settings.scope, subscription)).others
            reports = await _give_up(client, lane, settings, earlier_names, kinds)
            loss_check = LossCheck(client, lane, settings.scope, settings.subscription_id)
            if missing and (count := await loss_check.give_up_missing()):
                reports.append(f"{count:,} missing results")
        else:
            reports = await _clear_reports(client, lane, settings)
        kept = await find_missed(client, lane, settings)
    for report in reports:
        print_stderr(printable(report))
    for missed in kept:
        print_stderr(f"not dismissed: {missed.title}; see: receiver status")
    write_lines(f"dismissed={len(reports)}")


async def _require_manage(client: OrbitClient) -> None:
    if Permission.EVENTS_MANAGE not in (await client.get_permissions()).permissions:
        raise RepairRefused(f"giving up results needs the permission {with_option(Permission.EVENTS_MANAGE)}")


async def _clear_reports(client: OrbitClient, lane: Lane, settings: ConsumeSettings) -> list[str]:
    lost_results = await PermanentLosses(client, lane, settings.scope, settings.subscription_id).dismiss()
    reports = [f"at least {len(lost_results)} lost results"] if lost_results else []
    reports += [recorded.mistake.title for recorded in await mistakes.dismiss(lane, settings)]
    for feature in features.installed():
        reports += await feature.dismiss(settings, client, lane)
    return reports


async def _give_up(
    client: OrbitClient,
    lane: Lane,
    settings: ConsumeSettings,
    earlier_names: Sequence[str],
    kinds: Collection[MissedKind],
) -> list[str]:
    subscription_id = settings.subscription_id
    reports = await read_reports(client, lane, settings.scope, subscription_id, has_handler=True)
    reports = await end_empty(client, subscription_id, [report for report in reports if report.kind in kinds])
    numbers = {report.number for report in reports if report.number is not None}
    # Earlier results can be given up without a report, which an older subscription does not have.
    for number in numbers | ({EARLIER_GAP} if MissedKind.EARLIER in kinds else set()):
        await client.end_gap(subscription_id, number, fetched=False)

    async def give_up_unhandled(tx: Transaction) -> None:
        for name in (*earlier_names, settings.consumer_name):
            await give_up(tx, {**settings.scope, "consumer_name": name})

    if MissedKind.UNHANDLED in kinds:
        await lane.run(give_up_unhandled, budget_s=CALL_TIMEOUT_S)
    return [report.title for report in reports]
