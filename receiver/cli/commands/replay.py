"""`receiver replay`: fetch results from Orbit that the inbox lacks, as after a restore, and store them.

Running this command without `--dry-run` also declares that a restore of the database is over, so that receivers which
have paused for it go on.
"""

from __future__ import annotations

import signal
import sys
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click
from msgspec import UNSET

from orbit.mysql.lane import Lane
from orbit.page.words import span
from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.replay import ReplaySource
from orbit.protocol.json.values import format_time, parse_time
from orbit.runtime.garbage import collect_less_often
from orbit.runtime.output import write_lines
from orbit.sdk import Binding, DeliveryState, HTTPError, OrbitClient, Subscription
from orbit.terminal.lines import printable
from orbit.terminal.progress import progress
from receiver.core.command.inspection import resolve_task_id
from receiver.core.command.run import EXIT_FAILURE, fail, print_stderr, read_subscribed_settings, run_or_exit
from receiver.core.consume.subscription import find_subscription
from receiver.core.handler.function import is_handler_named
from receiver.core.restore.fence import Fence
from receiver.core.restore.gap import may_be_removed
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.restore.replay import ReplayCounts, ReplaySelection, open_replay
from receiver.core.settings import UNNAMED_HANDLER, warn_of_weak_tls
from receiver.core.setup import last_handler
from receiver.core.setup.admission import Admission
from receiver.core.setup.binding import BindingRefused, bind, check_binding
from receiver.core.setup.names import read_names
from receiver.core.setup.probe import Probe
from receiver.core.setup.startup import check_handler_tables
from receiver.core.setup.tables import ALL_TABLES, check_tables

if TYPE_CHECKING:
    from orbit.protocol.http.replay import ReplayPage
    from receiver.core.restore.replay import Replay
    from receiver.core.settings import ConsumeSettings


def replay(
    since: datetime | None, task_id: str | None, *, missing: bool, gap: bool, everything: bool, dry_run: bool
) -> None:
    """Replay the chosen results, and print the numbers."""
    if [missing, gap, everything, since is not None, task_id is not None].count(True) != 1:
        raise click.UsageError("give exactly one of --missing, --gap, --since, --task and --all")
    settings = read_subscribed_settings()
    warn_of_weak_tls(settings.dsn)
    collect_less_often()
    if task_id is not None:
        task_id = run_or_exit(resolve_task_id(task_id))
    if since is not None:
        print_stderr(
            f"results since {format_time(since)}, which is {span((datetime.now(UTC) - since).total_seconds())} ago"
        )
    # EARLIER comes first, so that the events of a task are stored in the order of their versions.
    sources = [ReplaySource.EARLIER, ReplaySource.GAP, ReplaySource.SUBSCRIBED]
    if missing or gap:
        sources = [ReplaySource.ACKNOWLEDGED if missing else ReplaySource.GAP]
    counts = run_or_exit(
        _replay(settings, [ReplaySelection(source, since, task_id) for source in sources], dry_run=dry_run)
    )
    stored = f"applied={counts.applied} stale={counts.stale} refused={counts.refused}"
    skipped = f"duplicate={counts.duplicate} pruned={counts.pruned} discarded={counts.discarded}"
    write_lines(f"would_store={counts.missing} {skipped}" if dry_run else f"{stored} {skipped}")
    if counts.applied and settings.handler is None:
        print_stderr(
            "RECEIVER_HANDLER is not set; if your own tables need these results, run `receiver reprocess`. It passes"
            " all stored results to a function, so that must skip those whose rows exist"
        )
    if counts.pruned:
        print_stderr("skipped events that are no newer than those that `receiver prune --tasks` has removed")
    if counts.gone:
        print_stderr(f"events that Orbit removed or discarded during the replay: {counts.gone}")
    if counts.held_tasks:
        print_stderr(
            f"tasks that the replay has made, and that wait for a person: {counts.held_tasks}; see: receiver status"
        )
    if counts.changed_tasks:
        print_stderr(f"tasks that had other arguments in the replay: {counts.changed_tasks}; see: receiver status")
    if counts.refused:
        fail(
            "not all events were stored; see `receiver quarantine list`, remove the cause, and replay again",
            EXIT_FAILURE,
        )
    if task_id is not None and not counts.listed:
        fail(
            f"Orbit has no result of task {task_id} for this subscription and credential, or only a discarded one,"
            " which no replay stores; for those, see: receiver quarantine list --all",
            EXIT_FAILURE,
        )


async def _replay(settings: ConsumeSettings, selections: list[ReplaySelection], *, dry_run: bool) -> ReplayCounts:
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        Lane(settings.dsn, name="receiver-replay-check", allowance=settings.allowance) as lane,
        AsyncExitStack() as stack,
    ):
        subscription = await find_subscription(client, settings)
        binding = await _check_database(client, lane, settings, subscription, dry_run=dry_run)
        fence = Fence(settings.scope, has_handler=settings.handler is not None)
        admission = Admission(settings, fence.require, fence.check_server)
        await admission.prepare(lane, subscription, binding)
        if not dry_run:
            await _warn_of_dangers(client, lane, settings, subscription, selections[0].source)
            await fence.resume(lane)  # declares that no restore is running
        replayer = await stack.enter_async_context(open_replay(client, settings, admission))
        pages = await _read_first_pages(replayer, selections)
        with progress("replaying", sum(page.total or 0 for page in pages.values())) as advance:
            for selection, page in pages.items():
                await replayer.run(selection, page, dry_run=dry_run, progress=advance)
        if not dry_run:
            if gap_page := pages.get(
                ReplaySelection(ReplaySource.GAP)
            ):  # the whole gap, and not a part by time or task
                await _end_gap(client, settings, replayer, gap_page)
            if await PermanentLosses(client, lane, settings.scope, settings.subscription_id).record():
                print_stderr(
                    "some lost results cannot be replayed, because Orbit has removed them; see: receiver status"
                )
    _report_removed_results(selections[0], subscription, replayer.counts)
    return replayer.counts


async def _read_first_pages(replayer: Replay, selections: list[ReplaySelection]) -> dict[ReplaySelection, ReplayPage]:
    """Read these in advance, because they have the totals for the progress bar."""
    pages: dict[ReplaySelection, ReplayPage] = {}
    for selection in reversed(selections):
        # The subscription's own page tells whether there is a gap.
        if selection.source is ReplaySource.GAP and pages and not any(page.gap for page in pages.values()):
            continue
        try:
            pages[selection] = await replayer.page(selection)
        except HTTPError as error:
            if selection.source is not ReplaySource.EARLIER or error.code != ErrorCode.PERMISSION_DENIED:
                raise
            print_stderr("results from before the subscription are left out: the credential lacks tasks:read")
    return dict(reversed(pages.items()))


async def _end_gap(client: OrbitClient, settings: ConsumeSettings, replayer: Replay, first_page: ReplayPage) -> None:
    """End the gap that a replay has fetched, unless an operator has yet to act on it."""
    if first_page.gap is UNSET or replayer.counts.refused:
        return
    # Ask again, because retention goes on during the replay.
    if may_be_removed(await replayer.page(ReplaySelection(task_id="0" * 32))):
        print_stderr("Orbit's retention has removed tasks that ended during the gap; see: receiver status")
    else:
        await client.end_gap(settings.subscription_id, first_page.gap.number, fetched=True)


def _report_removed_results(selection: ReplaySelection, subscription: Subscription, counts: ReplayCounts) -> None:
    """Tell the user if Orbit's retention may have removed results that the selection asks for."""
    since = selection.since
    if selection.source is ReplaySource.ACKNOWLEDGED:
        since = parse_time(subscription.created_at, "created_at")
    removed_until = counts.removed_until
    has_found_task = selection.task_id and counts.listed
    if removed_until is None or has_found_task or selection.source is ReplaySource.GAP:
        return
    if since is None or since <= removed_until:
        print_stderr(
            f"Orbit's retention has removed tasks that finished up to {format_time(removed_until)};"
            " they cannot be replayed"
        )


async def _check_database(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, subscription: Subscription, *, dry_run: bool
) -> Binding | None:
    """Run the checks of a receiver's start, and bind the subscription unless this is a dry run. Return its binding."""
    await check_tables(lane, writes=ALL_TABLES)
    probe = Probe(lane, **settings.store_arguments)
    for check in probe.checks().values():
        await check()
    if subscription.binding is UNSET and (other_names := await probe.other_names()):
        # The inbox only has events under other receiver names, so the user may have forgotten to set RECEIVER_NAME.
        # Without a binding, nothing else would notice that, and the handler would get every result again.
        acknowledged = await client.list_deliveries(settings.subscription_id, state=DeliveryState.ACKED, limit=1)
        if acknowledged.deliveries:
            raise BindingRefused(
                f"this queue's events are stored as {', '.join(other_names)}, and none as {settings.consumer_name}",
                "correct RECEIVER_NAME, or confirm it with: receiver bind",
            )
    if dry_run:
        await check_binding(client, lane, settings)
    binding = (subscription.binding or None) if dry_run else await bind(client, lane, settings, subscription)
    if settings.handler is not None:
        await check_handler_tables(lane)
    return binding


async def _warn_of_dangers(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, subscription: Subscription, source: ReplaySource
) -> None:
    """Warn if the replay may duplicate the user's rows or leave them out, and record that for `receiver status`."""
    if settings.handler is None:
        # If the receiver has had a handler before, store that it now runs without one. Its next start with a handler
        # then records a mistake for `receiver status`, because the handler has missed these results.
        await last_handler.record_configured_handler(client, lane, settings, earlier_names=())
        return
    last_name = await last_handler.read_configured_handler(lane, settings)
    # UNNAMED_HANDLER is stored for a handler that has no importable name, so it cannot be compared with this one.
    if last_name and last_name != UNNAMED_HANDLER and not is_handler_named(settings.handler, last_name):
        _warn_and_confirm(
            f"the receiver last ran with {last_name}, which never gets what is replayed with {settings.handler_name}"
        )
    earlier_names = (await read_names(lane, settings.scope, subscription)).others
    # If a receiver of another name has the same handler, it has already written the rows for these results. That is no
    # danger with --missing, because the restore that has lost the events has undone those rows too. A name that
    # is closed by now has written its rows all the same, so the warning stays, although it is no lasting mistake.
    if source is not ReplaySource.ACKNOWLEDGED and (
        others := await last_handler.find_receivers_with_same_handler(lane, settings, earlier_names)
    ):
        _warn_and_confirm(f"the receiver {others[0]} has the same handler, so a replay can double your rows")


def _warn_and_confirm(danger: str) -> None:
    """Warn of a danger, and ask at a terminal whether to go on. A script goes on, because it may intend this."""
    print_stderr(f"warning: {printable(danger)}")
    if not all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        return
    print_stderr("replay all the same? [y/N]")
    # Reading the line blocks the event loop, which has nothing else to do. But the loop's signal handler would then
    # only act on Ctrl-C after the line is entered, so Python's default one is used meanwhile.
    previous_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        answer = sys.stdin.readline()
    finally:
        signal.signal(signal.SIGINT, previous_handler)
    if answer.strip().lower() not in {"y", "yes"}:
        fail("nothing was replayed", EXIT_FAILURE)
