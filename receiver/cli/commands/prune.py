"""`receiver prune`: delete old data from the receiver's tables, but never what Orbit can still deliver.

The inbox recognises a duplicate by its stored event, so that must stay while Orbit could send it again.

Two accounts can be involved. `settings.dsn` is the receiver's usual one, which may lack DELETE. `dsn` is the one that
deletes: ORBIT_RECEIVER_PRUNE_DSN if that is set, and otherwise the same. `variable` names its source, for messages.

A dry run only counts what would go from the outbox, the inbox and the discarded events, or the messages.
It skips the other tables.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING

import click
from msgspec import UNSET

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.protocol.http.removal import describe_holder
from orbit.protocol.json.values import format_time
from orbit.runtime.output import write_lines
from orbit.sdk import OrbitClient
from orbit.terminal.progress import progress
from receiver.cli.commands.prune_keys import prune_keys
from receiver.core.command.pruning import ACCOUNT_ADVICE, PruneRun
from receiver.core.command.run import (
    EXIT_USAGE,
    connect_orbit_and_database,
    fail,
    get_orbit_variables_or_exit,
    print_stderr,
    read_settings,
    run_or_exit,
)
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.records.access import RowReader
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, Outbox
from receiver.core.repair.verify.reading import TableReader
from receiver.core.restore.fence import Fence
from receiver.core.restore.gap import MissedKind, read_reports
from receiver.core.restore.lost_tasks import CannotReadTasks
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.retention.cleaner import load_cleaners
from receiver.core.retention.dependencies import Dependencies
from receiver.core.retention.discards import find_unanswered
from receiver.core.retention.horizon import find_in_orbit, read_horizon
from receiver.core.retention.outbox import OutboxPruner
from receiver.core.retention.owed import before_failing_results, refuse_during_rebuild, refuse_while_missed
from receiver.core.retention.prune import PruneCounts, Pruner
from receiver.core.settings import (
    DSN_VARIABLE,
    PRUNE_DSN_VARIABLE,
    SETTINGS_ERRORS,
    check_orbit_is_named,
    load_prune_dsn,
    load_settings,
)
from receiver.core.setup.names import read_names
from receiver.core.setup.node import check_node
from receiver.core.setup.startup import check_essentials
from receiver.core.setup.tables import check_tables

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.sdk import Subscription
    from receiver.core.records.outbox.rows import OutboxEntry
    from receiver.core.settings import Settings


def prune(
    older_than: timedelta | None,
    *,
    dry_run: bool,
    whole_tasks: bool,
    messages: bool,
    keys: bool,
    source: str | None,
    key: str | None,
) -> None:
    """Prune the messages of `first_time`, the keys of removed tasks, or what belongs to tasks. Print the numbers."""
    if messages + whole_tasks + keys > 1:
        raise click.UsageError("give only one of --messages, --tasks and --keys, because each has its own period")
    if keys:
        if source is not None or (key is None) == (older_than is None):
            raise click.UsageError("with --keys, give either --older-than or --key, and no --source")
        _require_orbit()
        prune_keys(older_than, key, dry_run=dry_run)
    elif source is not None or key is not None:
        if source is None or key is None or not messages or older_than is not None:
            raise click.UsageError("to remove one message, give --messages, --source and --key, without --older-than")
        from receiver.receipts.commands.messages import prune_message

        prune_message(source, key, dry_run=dry_run)
    elif older_than is None:
        raise click.MissingParameter(param_hint="'--older-than'", param_type="option")
    elif messages:
        from receiver.receipts.commands.messages import prune_messages

        prune_messages(older_than, dry_run=dry_run)
    else:
        _prune_tasks(older_than, dry_run=dry_run, whole_tasks=whole_tasks)


def _require_orbit() -> None:
    """Exit if no Orbit is configured. The message mentions --messages, which the user may just have forgotten."""
    try:
        check_orbit_is_named(get_orbit_variables_or_exit())
    except SETTINGS_ERRORS as error:
        fail(f"{error}. To remove the messages of first_time, which needs no Orbit, add --messages", EXIT_USAGE)


def _prune_tasks(older_than: timedelta, *, dry_run: bool, whole_tasks: bool) -> None:
    _require_orbit()
    settings = read_settings(load_settings)
    dsn = read_settings(load_prune_dsn)
    if dsn is None and whole_tasks:
        fail(
            f"{PRUNE_DSN_VARIABLE}: is not set; set it to an account with SELECT, UPDATE and DELETE on the tables",
            EXIT_USAGE,
        )
    dsn, variable = (settings.dsn, DSN_VARIABLE) if dsn is None else (dsn, PRUNE_DSN_VARIABLE)
    warn_of_weak_tls(dsn, variable)
    run_or_exit(_check_start(settings, dry_run=dry_run, whole_tasks=whole_tasks))
    run, cleaners = PruneRun(dsn, settings, older_than), [] if dry_run else load_cleaners()
    for cleaner in cleaners:
        run_or_exit(cleaner.before_prune(run), variable)
    # The outbox comes before the inbox. An outbox row is only deleted if its task has a view, which shows that the task
    # has ended, and the next step can delete that view.
    outbox_count = run_or_exit(_prune_outbox(run, dry_run=dry_run, whole_tasks=whole_tasks), variable)
    pruned = run_or_exit(
        _prune_inbox(run, variable, dry_run=dry_run, whole_tasks=whole_tasks, has_outbox=outbox_count is not None),
        variable,
    )
    for cleaner in reversed(cleaners):
        run_or_exit(cleaner.after_prune(run), variable)
    prefix = "would_remove" if dry_run else "removed"
    outbox_field = "" if outbox_count is None else f" {prefix}_outbox_rows={outbox_count}"
    if whole_tasks:
        discarded_field = f" {prefix}_discarded={pruned.discarded}" if pruned.discarded else ""
        write_lines(f"{prefix}_events={pruned.events} {prefix}_views={pruned.views}{outbox_field}{discarded_field}")
    else:
        write_lines(f"{prefix}_results={pruned.events} saved_bytes={pruned.saved_bytes}{outbox_field}")


async def _check_start(settings: Settings, *, dry_run: bool, whole_tasks: bool) -> None:
    """Only the usual account is checked, because the one that deletes may be limited to some of the tables."""
    async with connect_orbit_and_database(settings, "receiver-prune-check") as (client, lane):
        await check_tables(lane)
        if not dry_run:
            await Fence.joined(lane, settings.scope)
        await check_node(client)
        for subscription in await _list_own_subscriptions(client, settings):
            if not subscription.closed:
                reports = await read_reports(
                    client, lane, settings.scope, subscription.subscription_id, has_handler=False
                )
                # Only the results that were stored without a handler are fetched from the inbox itself.
                refuse_while_missed(report for report in reports if whole_tasks or report.kind is MissedKind.UNHANDLED)
        names = (settings.consumer_name, *await _read_earlier_names(client, settings))
        check_rebuild = partial(refuse_during_rebuild, queue_id=settings.credentials.queue_id, names=names)
        await lane.read(check_rebuild, budget_s=CALL_TIMEOUT_S)


async def _prune_inbox(
    run: PruneRun, variable: str, *, dry_run: bool, whole_tasks: bool, has_outbox: bool
) -> PruneCounts:
    settings, dsn, older_than = run.settings, run.dsn, run.older_than
    async with OrbitClient(settings.url, settings.credentials) as client:
        horizon = await read_horizon(client)
        if whole_tasks:
            horizon = horizon._replace(oldest=await _before_failing_results(settings, horizon.oldest))
        if whole_tasks and not dry_run:
            await _record_losses(client, settings)
        earlier_names = await _read_earlier_names(client, settings) if whole_tasks else ()
    async with TableReader(dsn) as reader:
        row_count = await reader.estimate_rows()
    with progress("pruning", row_count) as advance:
        # The pruner also writes to `receiver_state`, with the usual account, because the one that deletes need not have
        # INSERT.
        async with Pruner(
            dsn, **settings.scope, progress=advance, state_dsn=settings.dsn, earlier_names=earlier_names
        ) as pruner:
            # Whole events can only go if they are older than every delivery that Orbit still has. Removing only results
            # is limited by the oldest delivery that is still pending.
            orbit_limit = horizon.oldest if whole_tasks else horizon.pending
            cutoff = await pruner.cutoff(older_than, orbit_limit)
            is_limited_by_orbit = orbit_limit is not None and cutoff == orbit_limit.replace(tzinfo=None)
            if is_limited_by_orbit:
                print_stderr(
                    f"only events from before {format_time(cutoff)} are removed, because Orbit still has later ones,"
                    " or one of those still fails"
                )
                wanted_cutoff = await pruner.cutoff(older_than, None)
                for subscription_id, since in horizon.paused:
                    if since.replace(tzinfo=None) < wanted_cutoff:
                        print_stderr(describe_holder(subscription_id))
            if not await pruner.has_events():
                scope_description = f"RECEIVER_NAME={settings.consumer_name} and the queue of the credentials"
                print_stderr(
                    f"the database in {variable} has no events for {scope_description}; check that it is the right one"
                )
            if not dry_run:
                async with Lane(dsn, name="receiver-prune-check") as lane:
                    await check_essentials(lane)
            if whole_tasks:
                discarded = await _prune_discarded(settings, pruner, cutoff, has_outbox=has_outbox, dry_run=dry_run)
                return discarded.plus(await pruner.prune_tasks(cutoff, dry_run=dry_run))
            # Events that a receiver is processing now, or that an operator can have sent again, keep their results.
            return await pruner.prune_results(cutoff, without=horizon.leased_or_expired, dry_run=dry_run)


async def _before_failing_results(settings: Settings, limit: datetime | None) -> datetime | None:
    async with Lane(settings.dsn, name="receiver-prune-check") as lane:
        return await before_failing_results(RowReader(lane, settings.scope, CALL_TIMEOUT_S), limit)


async def _prune_discarded(
    settings: Settings, pruner: Pruner, cutoff: datetime, *, has_outbox: bool, dry_run: bool
) -> PruneCounts:
    pruned = PruneCounts()
    async with OrbitClient(settings.url, settings.credentials) as client:
        in_orbit = partial(find_in_orbit, client)
        try:
            async for counts in pruner.prune_discarded(cutoff, in_orbit, has_outbox=has_outbox, dry_run=dry_run):
                pruned = pruned.plus(counts)
        except NotCommitted as error:
            if error.errno != TABLE_DENIED:
                raise
            print_stderr(
                f"discarded results stay; {ACCOUNT_ADVICE} SELECT and DELETE on receiver_quarantine and receiver_outbox"
            )
    return pruned


async def _prune_outbox(run: PruneRun, *, dry_run: bool, whole_tasks: bool) -> int | None:
    """Prune the outbox's old, finished rows. Return their number, or None if nobody uses the outbox."""
    settings, dsn = run.settings, run.dsn
    async with Lane(settings.dsn, name="receiver-prune") as lane, Lane(dsn, name="receiver-prune") as delete_lane:
        outbox = Outbox(lane, settings.credentials.queue_id)
        if await outbox.summary() is None:
            return None
        count, before = 0, await outbox.now() - run.older_than
        pruner = OutboxPruner(lane, delete_lane, settings.credentials.queue_id, await _rows_needed_since(settings))
        try:
            async for page in _removable_outbox_pages(settings, lane, before, whole_tasks=whole_tasks):
                count += await pruner.prune(page, dry_run=dry_run)
        except NotCommitted as error:
            if error.errno != TABLE_DENIED:
                raise
            print_stderr(
                f"old rows of the outbox stay; set {PRUNE_DSN_VARIABLE} to an account with SELECT and DELETE on it"
            )
        return count


async def _rows_needed_since(settings: Settings) -> datetime | None:
    if settings.embedded:  # it loses its tasks together with their rows, so no result is compared with its row
        return None
    async with OrbitClient(settings.url, settings.credentials) as client:
        return (await read_horizon(client)).oldest


async def _removable_outbox_pages(
    settings: Settings, lane: Lane, before: datetime, *, whole_tasks: bool
) -> AsyncIterator[list[OutboxEntry]]:
    outbox = Outbox(lane, settings.credentials.queue_id)
    dependencies = Dependencies(lane, settings.credentials.queue_id)
    async for finished_entries in outbox.prunable_pages(before):
        # Keep the rows of tasks that still have receipts, or for which another task waits.
        yield await dependencies.removable_entries(finished_entries)
    if not whole_tasks:
        return
    async with OrbitClient(settings.url, settings.credentials) as client:
        if not (subscriptions := await _list_own_subscriptions(client, settings)):
            return
        removed_until = PermanentLosses(client, lane, settings.scope, subscriptions[0].subscription_id).removed_until
        rows = RowReader(lane, settings.scope, CALL_TIMEOUT_S)
        try:
            async for page in outbox.pages_without_result(before=before):
                yield await find_unanswered(client, rows, page, removed_until)
        except CannotReadTasks:
            print_stderr("old rows of the outbox without a stored result stay; use a credential with tasks:read")


async def _list_own_subscriptions(client: OrbitClient, settings: Settings) -> list[Subscription]:
    return [
        subscription
        for subscription in (await client.list_subscriptions()).subscriptions
        if subscription.binding is not UNSET and subscription.binding.name == settings.consumer_name
    ]


async def _read_earlier_names(client: OrbitClient, settings: Settings) -> tuple[str, ...]:
    subscriptions = await _list_own_subscriptions(client, settings)
    in_orbit = [name for subscription in subscriptions for name in subscription.earlier_names or ()]
    async with Lane(settings.dsn, name="receiver-prune-check") as lane:
        return (await read_names(lane, settings.scope, None, also=in_orbit)).others


async def _record_losses(client: OrbitClient, settings: Settings) -> None:
    """Record the acknowledged events that the inbox lacks, as after a restore, and that Orbit has deleted too.

    This must come before whole tasks are pruned, because afterwards a lost event looks like a pruned one.
    """
    async with Lane(settings.dsn, name="receiver-prune-check") as lane:
        for subscription in await _list_own_subscriptions(client, settings):
            await PermanentLosses(client, lane, settings.scope, subscription.subscription_id).record()
