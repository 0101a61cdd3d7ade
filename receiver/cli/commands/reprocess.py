"""`receiver reprocess`: call a function for each stored event, for example to fill a new table.

A run has a name, under which its position is stored, so repeating the command continues an interrupted run.
"""

from __future__ import annotations

import sqlite3
import sys
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import format_time, parse_name
from orbit.runtime.advice import as_typed
from orbit.runtime.logs import importing_application
from orbit.runtime.output import write_lines
from orbit.runtime.process.lifetime import undone_by_signal
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.exceptions import traceback_text, wants_details
from orbit.terminal.lines import printable
from orbit.terminal.progress import progress
from receiver.cli.confirmation import confirm
from receiver.core.command.run import EXIT_USAGE, fail, print_stderr, read_settings, run_or_exit
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.handler.call import HANDLER_VARIABLE, Handler, load_handler
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.records import state, user_tables
from receiver.core.repair import RepairRefused
from receiver.core.repair.reprocess import rebuild
from receiver.core.repair.reprocess.index import SubjectIndex
from receiver.core.repair.reprocess.options import Bound, Options
from receiver.core.repair.reprocess.rebuild import LONGEST_STEP_S, Rebuild
from receiver.core.repair.reprocess.run import BUDGET_S, Position, ReprocessRun
from receiver.core.repair.reprocess.tables import WriteLimit
from receiver.core.repair.reprocess.writers import require_current_name, require_only_writer
from receiver.core.repair.verify.reading import TableReader
from receiver.core.settings import load_batch_size, load_call_timeout, load_mistakes, load_settings
from receiver.core.setup.patches import require_write_guards
from receiver.core.setup.startup import check_essentials
from receiver.core.setup.tables import ALL_TABLES, check_tables
from receiver.core.setup.time_zone import check_time_zone

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from datetime import datetime

    from receiver.core.handler.mistakes import Mistakes
    from receiver.core.handler.transaction import OnResult
    from receiver.core.settings import Settings

_MAX_NAME_LENGTH: Final = 48
_WITHDRAWN: Final = "this rebuild has changed nothing, and no longer holds the receivers back"


class _Request(NamedTuple):
    name: str
    options: Options
    function: OnResult
    mistakes: Mistakes
    batch_size: int | None
    budget_s: float
    dry_run: bool
    yes: bool
    show_traceback: bool


def reprocess(
    *,
    name: str,
    function: str | None,
    tables: tuple[str, ...],
    only_this_receiver: bool,
    idempotent: bool,
    types: tuple[str, ...],
    since: tuple[str, datetime] | None,
    until: tuple[str, datetime] | None,
    dry_run: bool,
    yes: bool,
    abandon: bool,
) -> None:
    """Begin, continue or abandon the run `name`, and print the numbers."""
    options = Options(
        function=function or "",
        tables=tuple(sorted(set(tables))),
        only_this_receiver=only_this_receiver,
        types=tuple(sorted(set(types))),
        since=None if since is None else Bound(*since),
        until=None if until is None else Bound(*until),
    )
    try:
        parse_name(name, "--run", max_length=_MAX_NAME_LENGTH)
    except InvalidValue as error:
        fail(str(error), EXIT_USAGE)
    if abandon:
        if options != Options() or idempotent or dry_run:
            fail("--abandon only takes --run", EXIT_USAGE)
        run_or_exit(_abandon(read_settings(load_settings), name))
    elif mistake := _find_mistake(options, idempotent=idempotent):
        fail(mistake, EXIT_USAGE)
    else:
        _load_and_run(name, options, dry_run=dry_run, yes=yes)


def _find_mistake(options: Options, *, idempotent: bool) -> str | None:
    if not options.function:
        return "name the function with --handler MODULE:FUNCTION"
    if idempotent == bool(options.tables):
        return (
            "your handler has had these results, so a function that inserts rows or adds to a number would do that"
            " twice. Choose either --rebuild TABLE, which empties the table first, or --idempotent, if the function"
            " does no harm to rows that are already right"
        )
    if options.tables and (options.types or options.since or options.until):
        return "--rebuild needs all results, so --type, --since and --until are only for --idempotent"
    if idempotent and options.only_this_receiver:
        return "--only-this-receiver is only for --rebuild"
    if options.since and options.until and options.since.time >= options.until.time:
        return "--since must be before --until"
    return None


async def _abandon(settings: Settings, name: str) -> None:
    async with Lane(settings.dsn, LaneTimes(statement_s=BUDGET_S), name="receiver-reprocess") as lane:
        await check_tables(lane, writes=ALL_TABLES)
        incomplete = await rebuild.abandon(lane, settings.scope, name)
    write_lines(f"abandoned={name}")
    if incomplete:
        print_stderr(
            f"the receivers go on, but rows are missing in {', '.join(incomplete)} until you rebuild again, with"
            " another name for --run"
        )


def _load_and_run(name: str, options: Options, *, dry_run: bool, yes: bool) -> None:
    settings = read_settings(load_settings)
    show_traceback = read_settings(wants_details)
    try:
        with importing_application():
            function = load_handler(options.function)
    except SettingsError as error:
        # `load_handler` blames RECEIVER_HANDLER in its errors, but here the name came from --handler.
        fail(str(error).replace(HANDLER_VARIABLE, "--handler"), EXIT_USAGE)
    warn_of_weak_tls(settings.dsn)
    mistakes = read_settings(load_mistakes)
    batch_size, budget_s = read_settings(load_batch_size), max(BUDGET_S, read_settings(load_call_timeout))
    request = _Request(name, options, function, mistakes, batch_size, budget_s, dry_run, yes, show_traceback)
    counts = run_or_exit(_reprocess(settings, request))
    write_lines(
        f"{'would_process' if dry_run else 'processed'}={counts.processed} stale={counts.stale} pruned={counts.pruned}"
    )
    if counts.pruned:
        print_stderr(f"results that `receiver prune` has removed, and the function does not get: {counts.pruned}")


async def _reprocess(settings: Settings, request: _Request) -> Position:
    """Run the function over the events. Return the final position, which also has the counts."""
    options = request.options
    kind, statement_s = (Rebuild, LONGEST_STEP_S) if options.tables else (ReprocessRun, BUDGET_S)
    times = LaneTimes(statement_s=statement_s, work_s=request.budget_s)
    async with Lane(settings.dsn, times, name="receiver-reprocess") as lane:
        await _check_start(lane, settings, request)
        async with TableReader(settings.dsn) as reader:
            row_count = await reader.estimate_rows()
        try:
            with closing(SubjectIndex()) as index:
                job = kind(
                    *(lane, index, settings.scope, request.name, await _handler_for(lane, settings, request)),
                    options=options,
                    batch_size=request.batch_size,
                    budget_s=request.budget_s,
                )
                if isinstance(job, Rebuild):
                    _announce_deletion(await job.rows_to_delete(), request)
                position = await job.begin(dry_run=request.dry_run)
                if position.finished:
                    print_stderr("this run had already finished; to start again, give --run another name")
                    return Position(position.begun) if request.dry_run else position
                async with _withdrawing(job, request):
                    with progress("reading", row_count) as advance:
                        await job.read_inbox(position, advance)
                    _tell_what_is_not_found(job, index, settings, options)
                    return await (job.count_rest(position) if request.dry_run else _run_steps(job, index, position))
        except HandlerFailed as failure:
            if request.show_traceback and failure.error is not None:
                for line in traceback_text(failure.error).split("\n"):
                    print_stderr(printable(line))
            raise RepairRefused(f"{failure}; correct it, and repeat the command to go on") from None
        except sqlite3.OperationalError as error:
            raise RepairRefused(f"cannot use a temporary file: {error}; check TMPDIR") from None


async def _handler_for(lane: Lane, settings: Settings, request: _Request) -> Handler:
    restrict = None
    if tables := request.options.tables:
        functions = await lane.read(user_tables.read_functions, budget_s=BUDGET_S)
        restrict = WriteLimit(settings.dsn.database or "", tables, functions).check
    return Handler(request.function, request.mistakes, reader=None, restrict=restrict)


def _announce_deletion(rows: dict[str, int], request: _Request) -> None:
    if not rows:
        return
    counts = " and ".join(f"{count} of {table}" for table, count in rows.items())
    danger = f"a rebuild deletes all rows, {counts}. Those that no result has written will not come back"
    if request.yes or request.dry_run:
        print_stderr(printable(danger))
    else:
        confirm(danger, "rebuild")


async def _check_start(lane: Lane, settings: Settings, request: _Request) -> None:
    require_write_guards()
    await check_tables(lane, writes=ALL_TABLES)
    await check_essentials(lane)
    await check_time_zone(lane, request.function)
    if request.options.tables:
        await require_current_name(lane, settings.scope)
        if not request.options.only_this_receiver:
            await require_only_writer(lane, settings.scope, request.function)
    elif until := await lane.read(partial(state.pruned_until, scope=settings.scope), budget_s=BUDGET_S):
        print_stderr(
            f"warning: pruning or retention has deleted results up to {format_time(until)}, so the function does not"
            " get those"
        )


@asynccontextmanager
async def _withdrawing(job: ReprocessRun, request: _Request) -> AsyncIterator[None]:
    """If a rebuild fails, free the receivers if that is still right. Say how things stand, also after Ctrl-C."""
    if not isinstance(job, Rebuild) or request.dry_run:
        yield
        return
    still_held = (
        "the receivers stay paused until you finish this rebuild, or give it up with:"
        f" receiver reprocess --run {job.name} --abandon"
    )
    try:
        with undone_by_signal(lambda: sys.stderr.write(f"{as_typed(still_held)}\n")):
            yield
    except Exception:
        try:
            position = await job.withdraw()
        except (DatabaseError, RepairRefused):  # the first failure is the one to report
            print_stderr(still_held)
        else:
            if position is not None:
                print_stderr(f"rows are missing, and {still_held}" if position.emptied else _WITHDRAWN)
        raise


def _tell_what_is_not_found(job: ReprocessRun, index: SubjectIndex, settings: Settings, options: Options) -> None:
    if not job.rows_read:
        print_stderr(
            f"the run found no events for RECEIVER_NAME={settings.consumer_name} and the queue of the credentials"
        )
    elif unknown := [name for name in options.types if name not in job.types_read]:
        print_stderr(f"no stored result has the type {printable(', '.join(unknown))}")
    elif not index.count(""):
        print_stderr("no result was stored in that time; without an offset, a time is in UTC")


async def _run_steps(job: ReprocessRun, index: SubjectIndex, position: Position) -> Position:
    with progress("reprocessing", index.count(position.after)) as advance:
        while not position.finished:
            previous, position = position, await job.step()
            advance(position.events - previous.events)
    return position
