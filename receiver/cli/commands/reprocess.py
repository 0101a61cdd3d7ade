"""`receiver reprocess`: call a function for each stored event, for example to fill a new table.

A run has a name, under which its position is stored, so repeating the command continues an interrupted run.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.lane import Lane
from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import format_time, parse_name
from orbit.runtime.logs import importing_application
from orbit.runtime.output import write_lines
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.exceptions import traceback_text, wants_details
from orbit.terminal.lines import printable
from orbit.terminal.progress import progress
from receiver.core.command.run import EXIT_USAGE, fail, print_stderr, read_settings, run_or_exit
from receiver.core.handler.call import HANDLER_VARIABLE, Handler, load_handler
from receiver.core.handler.function import is_handler_named
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.records import state
from receiver.core.repair import RepairRefused
from receiver.core.repair.reprocess.index import SubjectIndex
from receiver.core.repair.reprocess.run import BUDGET_S, Position, ReprocessRun
from receiver.core.repair.verify.reading import TableReader
from receiver.core.settings import load_batch_size, load_mistakes, load_settings, warn_of_weak_tls
from receiver.core.setup.last_handler import read_configured_handler
from receiver.core.setup.patches import require_write_guards
from receiver.core.setup.startup import check_essentials
from receiver.core.setup.tables import ALL_TABLES, check_tables
from receiver.core.setup.time_zone import check_time_zone

if TYPE_CHECKING:
    from receiver.core.handler.mistakes import Mistakes
    from receiver.core.handler.transaction import OnResult
    from receiver.core.settings import Settings

_MAX_NAME_LENGTH: Final = 48


def reprocess(name: str, function: str) -> None:
    """Begin or continue the run `name`, and print the numbers."""
    settings = read_settings(load_settings)
    show_traceback = read_settings(wants_details)
    try:
        parse_name(name, "--run", max_length=_MAX_NAME_LENGTH)
        with importing_application():
            handler = load_handler(function)
    except (InvalidValue, SettingsError) as error:
        # `load_handler` blames RECEIVER_HANDLER in its errors, but here the name came from --handler.
        fail(str(error).replace(HANDLER_VARIABLE, "--handler"), EXIT_USAGE)
    warn_of_weak_tls(settings.dsn)
    mistakes, batch_size = read_settings(load_mistakes), read_settings(load_batch_size)
    counts = run_or_exit(_reprocess(settings, name, handler, mistakes, batch_size, show_traceback=show_traceback))
    write_lines(f"processed={counts.processed} stale={counts.stale} pruned={counts.pruned}")
    if counts.pruned:
        print_stderr(f"results that `receiver prune` has removed, and the function did not get: {counts.pruned}")
    if counts.twice:
        print_stderr(
            f"{counts.twice} of the processed results arrived during the run, so the receiver's handler has had them"
            " too; if both add to the same number, it is too high"
        )
    if not counts.events:
        print_stderr(
            f"the run found no events for RECEIVER_NAME={settings.consumer_name} and the queue of the credentials"
        )


async def _reprocess(
    settings: Settings,
    name: str,
    function: OnResult,
    mistakes: Mistakes,
    batch_size: int | None,
    *,
    show_traceback: bool,
) -> Position:
    """Run the function over the events. Return the final position, which also has the counts."""
    try:
        async with Lane(settings.dsn, LaneTimes(statement_s=BUDGET_S), name="receiver-reprocess") as lane:
            require_write_guards()
            await check_tables(lane, writes=ALL_TABLES)
            await check_essentials(lane)
            await check_time_zone(lane, function)
            if is_handler_named(function, await read_configured_handler(lane, settings) or ""):
                print_stderr(
                    "warning: this is the receiver's own handler, which has had these results before; if it inserts"
                    " rows or adds to a number, that is done a second time"
                )
            if until := await lane.read(partial(state.pruned_until, scope=settings.scope), budget_s=BUDGET_S):
                print_stderr(
                    f"warning: pruning or retention has deleted results up to {format_time(until)}, so the function"
                    " does not get those"
                )
            async with TableReader(settings.dsn) as reader:
                row_count = await reader.estimate_rows()
            with closing(SubjectIndex()) as index:
                # The last argument goes into the keys of the tasks that the function submits, so that they differ from
                # those of the receiver and of other runs.
                handler = Handler(function, mistakes, f"reprocess {settings.consumer_name} {name}")
                return await _run_to_completion(
                    ReprocessRun(lane, index, settings.scope, name, handler, batch_size=batch_size), index, row_count
                )
    except HandlerFailed as failure:
        if show_traceback and failure.error is not None:
            for line in traceback_text(failure.error).split("\n"):
                print_stderr(printable(line))
        raise RepairRefused(f"{failure}; correct it, and repeat the command to go on") from None
    except sqlite3.OperationalError as error:
        raise RepairRefused(f"cannot use a temporary file: {error}; check TMPDIR") from None


async def _run_to_completion(job: ReprocessRun, index: SubjectIndex, row_count: int) -> Position:
    position = await job.begin()
    if position.finished:
        print_stderr("this run had already finished; to start again, give --run another name")
        return position
    with progress("reading", row_count) as advance:
        await job.read_inbox(position, advance)
    with progress("reprocessing", index.count(position.after)) as advance:
        while True:
            previous, position = position, await job.step()
            advance(position.events - previous.events)
            if position.finished:
                return position
