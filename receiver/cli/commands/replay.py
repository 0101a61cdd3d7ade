"""`receiver replay`: fetch results from Orbit that the inbox lacks, as after a restore, and store them.

Running this command without `--dry-run` also declares that a restore of the database is over, so that receivers which
have paused for it go on.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple

import click
from msgspec import UNSET

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.lane import Lane
from orbit.mysql.times import LaneTimes
from orbit.page.words import span
from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.replay import ReplaySource
from orbit.protocol.json.values import format_time, parse_time
from orbit.runtime.garbage import collect_less_often
from orbit.runtime.output import write_lines
from orbit.sdk import Binding, DeliveryState, HTTPError, OrbitClient, Subscription
from orbit.terminal.progress import progress
from receiver.cli.confirmation import confirm
from receiver.core.command.inspection import resolve_task_id
from receiver.core.command.run import (
    EXIT_FAILURE,
    EXIT_USAGE,
    fail,
    print_stderr,
    read_subscribed_settings,
    run_or_exit,
)
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.consume.subscription import find_subscription
from receiver.core.handler.function import is_handler_named
from receiver.core.restore.adoption import ADOPTED_SOURCES
from receiver.core.restore.fence import Fence
from receiver.core.restore.gap import NO_TASK, count_unstored, may_be_removed
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.restore.replay import ReplayCounts, ReplaySelection, open_replay
from receiver.core.restore.unhandled import BUDGET_S, UnhandledReplay
from receiver.core.settings import is_import_name
from receiver.core.setup import last_handler
from receiver.core.setup.admission import Admission
from receiver.core.setup.binding import BindingRefused, bind, check_binding
from receiver.core.setup.probe import Probe
from receiver.core.setup.startup import check_handler_session
from receiver.core.setup.tables import ALL_TABLES, check_tables

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from msgspec import UnsetType

    from orbit.protocol.http.replay import Gap, ReplayPage
    from receiver.core.restore.replay import Replay
    from receiver.core.settings import ConsumeSettings

_SOURCES: Final = {
    "missing": [ReplaySource.ACKNOWLEDGED],
    "everything": [ReplaySource.SUBSCRIBED],
    "since": [ReplaySource.SUBSCRIBED],
    "gap": [ReplaySource.GAP],
    "earlier": [ReplaySource.EARLIER],
    "unhandled": [],
    "task": [ReplaySource.EARLIER, ReplaySource.GAP, ReplaySource.SUBSCRIBED],  # in the order of the task's versions
}
_LEFT_OUT: Final = {
    ReplaySource.EARLIER: "results from before the subscription: {}; to fetch them, run: receiver replay --earlier",
    ReplaySource.GAP: "results that the closed subscription has missed: {}; to fetch them, run: receiver replay --gap",
    ReplaySource.GIVEN_UP: "results that were dismissed: {}",
}


class _Request(NamedTuple):
    """Without `selections`, it is for the results that were stored while no handler was set."""

    selections: list[ReplaySelection]
    dry_run: bool
    yes: bool
    accepts_other_arguments: bool
    accepts_lost_rows: bool

    @property
    def is_only_owed(self) -> bool:
        """Whether Orbit has sent or will send all its results, so that no other code has stood in for the handler."""
        return bool(self.selections) and not any(selection.source in ADOPTED_SOURCES for selection in self.selections)


def _choose_sources(since: datetime | None, task_id: str | None, options: Mapping[str, bool]) -> list[ReplaySource]:
    chosen = [name for name, is_given in options.items() if is_given] + ["task"] * (task_id is not None)
    if since is not None and chosen not in (["gap"], ["earlier"]):
        chosen.append("since")
    if len(chosen) != 1:
        raise click.UsageError(
            "give exactly one of --missing, --gap, --earlier, --unhandled, --since, --task and --all; only --gap and"
            " --earlier can also have --since"
        )
    return _SOURCES[chosen[0]]


def replay(
    since: datetime | None,
    task_id: str | None,
    *,
    missing: bool,
    gap: bool,
    earlier: bool,
    unhandled: bool,
    everything: bool,
    accept_other_arguments: bool,
    accept_lost_rows: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Replay the chosen results, and print the numbers."""
    options = {"missing": missing, "gap": gap, "earlier": earlier, "unhandled": unhandled, "everything": everything}
    sources = _choose_sources(since, task_id, options)
    settings = read_subscribed_settings()
    if not sources and settings.handler is None:
        fail("--unhandled passes results to your handler, so set RECEIVER_HANDLER", EXIT_USAGE)
    warn_of_weak_tls(settings.dsn)
    collect_less_often()
    if task_id is not None:
        task_id = run_or_exit(resolve_task_id(task_id))
    if since is not None:
        print_stderr(
            f"results since {format_time(since)}, which is {span((datetime.now(UTC) - since).total_seconds())} ago"
        )
    selections = [ReplaySelection(source, since, task_id) for source in sources]
    request = _Request(selections, dry_run, yes, accept_other_arguments, accept_lost_rows)
    counts = run_or_exit(_replay(settings, request))
    stored = f"applied={counts.applied} stale={counts.stale} refused={counts.refused}"
    skipped = f"duplicate={counts.duplicate} pruned={counts.pruned} discarded={counts.discarded}"
    write_lines(f"would_store={counts.missing} {skipped}" if dry_run else f"{stored} {skipped}")
    if counts.applied and settings.handler is None:
        print_stderr(
            "RECEIVER_HANDLER is not set; if your own tables need these results, set it, and run:"
            " receiver replay --unhandled"
        )
    if counts.pruned and sources:
        print_stderr("skipped events that are no newer than those that `receiver prune --tasks` has removed")
    elif counts.pruned:
        print_stderr(f"results that neither the inbox nor Orbit has any more, so your rows lack them: {counts.pruned}")
    if counts.gone:
        print_stderr(f"events that Orbit removed or discarded during the replay: {counts.gone}")
    _report_what_waits(counts)
    if counts.refused and not sources:
        fail("the handler has failed for some results; see the log above, correct it, and replay again", EXIT_FAILURE)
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


def _report_what_waits(counts: ReplayCounts) -> None:
    if counts.held_tasks:
        print_stderr(
            f"tasks that the replay has made, and that wait for a person: {counts.held_tasks}; see: receiver status"
        )
    if counts.changed_tasks:
        print_stderr(f"tasks that had other arguments in the replay: {counts.changed_tasks}; see: receiver status")
    if counts.lost_rows:
        print_stderr(
            f"results that wait because the restore has lost their orders: {counts.lost_rows}. Before you add"
            " --accept-lost-rows, see: receiver quarantine list"
        )


async def _replay(settings: ConsumeSettings, request: _Request) -> ReplayCounts:
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        Lane(settings.dsn, name="receiver-replay-check", allowance=settings.allowance) as lane,
    ):
        subscription = await find_subscription(client, settings)
        binding = await _check_database(client, lane, settings, subscription, dry_run=request.dry_run)
        fence = Fence(settings.scope, has_handler=settings.handler is not None)
        admission = Admission(settings, fence.require, fence.check_server)
        admission.accepts_lost_rows = request.accepts_lost_rows
        await admission.prepare(lane, subscription, binding)
        if not request.dry_run:
            await _ask_about_dangers(client, lane, settings, admission.earlier_names, request)
            await fence.resume(lane)  # declares that no restore is running
        if not request.selections:
            return await _pass_unhandled(client, settings, admission, request)
        counts = await _fetch(client, settings, admission, request)
        losses = PermanentLosses(client, lane, settings.scope, settings.subscription_id)
        if not request.dry_run and await losses.record():
            print_stderr("some lost results cannot be replayed, because Orbit has removed them; see: receiver status")
        first = request.selections[0]
        if first.source is ReplaySource.SUBSCRIBED:
            await _report_left_out(client, lane, settings, admission.earlier_names, first.since)
    _report_removed_results(first, subscription, counts)
    return counts


async def _fetch(
    client: OrbitClient, settings: ConsumeSettings, admission: Admission, request: _Request
) -> ReplayCounts:
    async with open_replay(client, settings, admission) as replayer:
        replayer.accepts_other_arguments = request.accepts_other_arguments
        pages = await _read_first_pages(replayer, request.selections)
        with progress("replaying", sum(page.total or 0 for page in pages.values())) as advance:
            for selection, page in pages.items():
                await replayer.run(selection, page, dry_run=request.dry_run, progress=advance)
        for source in () if request.dry_run else ADOPTED_SOURCES:
            if whole := pages.get(ReplaySelection(source)):  # and not a part by time or task
                await _end_gap(client, settings, replayer, whole.gap if source is ReplaySource.GAP else whole.earlier)
        return replayer.counts


async def _pass_unhandled(
    client: OrbitClient, settings: ConsumeSettings, admission: Admission, request: _Request
) -> ReplayCounts:
    counts = ReplayCounts()
    hosts = Hosts(settings.dsn.hosts, admit=admission.admit_connection)
    times = LaneTimes(statement_s=BUDGET_S, work_s=max(BUDGET_S, settings.call_timeout_s))
    async with Lane(settings.dsn, times, name="receiver-replay", hosts=hosts) as lane:
        replayer = UnhandledReplay(client, lane, settings, admission, counts)
        counts.missing = await replayer.count()
        if request.dry_run:
            return counts
        if counts.missing and await replayer.is_reprocessed():
            _confirm(
                "`receiver reprocess` has run since these results were stored. If it has written their rows, a replay"
                " doubles them, so give them up with `receiver dismiss --unhandled`",
                request,
            )
        with progress("replaying", counts.missing) as advance:
            await replayer.run(advance)
    return counts


async def _read_first_pages(replayer: Replay, selections: list[ReplaySelection]) -> dict[ReplaySelection, ReplayPage]:
    """Read these in advance, because they have the totals for the progress bar."""
    pages: dict[ReplaySelection, ReplayPage] = {}
    for selection in selections:
        try:
            pages[selection] = await replayer.page(selection)
        except HTTPError as error:
            is_one_of_several = selection.source is ReplaySource.EARLIER and len(selections) > 1
            if not is_one_of_several or error.code != ErrorCode.PERMISSION_DENIED:
                raise
            print_stderr("results from before the subscription are left out: the credential lacks tasks:read")
    return pages


async def _end_gap(client: OrbitClient, settings: ConsumeSettings, replayer: Replay, gap: Gap | UnsetType) -> None:
    """End the gap that a replay has fetched, unless an operator has yet to act on it."""
    if gap is UNSET or replayer.counts.refused:
        return
    # Ask again, because retention goes on during the replay.
    if may_be_removed(await replayer.page(ReplaySelection(task_id=NO_TASK)), gap):
        print_stderr("Orbit's retention has removed tasks of that time; see: receiver status")
    else:
        await client.end_gap(settings.subscription_id, gap.number, fetched=True)


async def _report_left_out(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str], since: datetime | None
) -> None:
    for source, text in _LEFT_OUT.items():
        found = await count_unstored(
            client, lane, settings.scope, settings.subscription_id, source, earlier_names=earlier_names, since=since
        )
        if found.missed:
            print_stderr(f"left out {text.format(found.text)}")


def _report_removed_results(selection: ReplaySelection, subscription: Subscription, counts: ReplayCounts) -> None:
    """Tell the user if Orbit's retention may have removed results that the selection asks for."""
    since = selection.since
    if selection.source not in ADOPTED_SOURCES:
        created_at = parse_time(subscription.created_at, "created_at")
        since = max(since or created_at, created_at)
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
        await check_handler_session(lane)
    return binding


async def _ask_about_dangers(
    client: OrbitClient, lane: Lane, settings: ConsumeSettings, earlier_names: Sequence[str], request: _Request
) -> None:
    """Only go on with the user's consent if the replay may duplicate their rows or leave them out."""
    if settings.handler is None:
        await last_handler.record_configured_handler(client, lane, settings, earlier_names=())
        return
    last_name = await last_handler.read_configured_handler(lane, settings)
    # Only an importable name can show that the handlers differ.
    if last_name and is_import_name(last_name) and not is_handler_named(settings.handler, last_name):
        _confirm(
            f"the receiver last ran with {last_name}, which never gets what is replayed with {settings.handler_name}",
            request,
        )
    # A receiver of another name with the same handler has already written its rows, even if it is closed by now.
    if not request.is_only_owed and (
        others := await last_handler.find_receivers_with_same_handler(lane, settings, earlier_names)
    ):
        _confirm(f"the receiver {others[0]} has the same handler, so a replay can double your rows", request)
    if not last_name:
        # A backup from before the first start lacks this record, and a receiver that has only paused writes none.
        await last_handler.record_configured_handler(client, lane, settings, earlier_names)


def _confirm(danger: str, request: _Request) -> None:
    if not request.yes:
        confirm(danger, "replay")
