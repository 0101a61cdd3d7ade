"""`receiver reprocess`: run a function over the stored events."""

from __future__ import annotations

import sqlite3
import traceback
from contextlib import closing
from typing import TYPE_CHECKING, Final

from orbit.mysql.lane import Lane
from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_name
from orbit.runtime.logs import importing_application
from orbit.runtime.output import write_lines
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.exceptions import wants_details
from orbit.terminal.lines import printable
from orbit.terminal.progress import progress
from receiver.commands.run import USAGE, fail, read_settings, run, say
from receiver.handler.call import HANDLER_VARIABLE, Handler, load_handler
from receiver.handler.function import is_handler_named
from receiver.inbox.outcome import HandlerFailed
from receiver.observe.mistakes import read_configured_handler
from receiver.records import state
from receiver.repair import RepairRefused
from receiver.repair.reprocess.index import SubjectIndex
from receiver.repair.reprocess.run import BUDGET_S, Position, ReprocessRun
from receiver.repair.verify.reading import TableReader
from receiver.settings import load_mistakes, load_settings, warn_of_weak_tls
from receiver.setup.startup import check_essentials

if TYPE_CHECKING:
    from receiver.handler.mistakes import Mistakes
    from receiver.handler.transaction import OnResult
    from receiver.settings import Settings

_NAME_LENGTH: Final = 48


def reprocess(name: str, function: str) -> None:
    """Begin or continue the run `name`, and print the numbers."""
    settings = read_settings(load_settings)
    details = read_settings(wants_details)
    try:
        parse_name(name, "--run", max_length=_NAME_LENGTH)
        with importing_application():
            loaded = load_handler(function)
    except (InvalidValue, SettingsError) as error:
        fail(str(error).replace(HANDLER_VARIABLE, "--handler"), USAGE)
    warn_of_weak_tls(settings.dsn)
    done = run(_reprocess(settings, name, loaded, read_settings(load_mistakes), details=details))
    write_lines(f"processed={done.processed} stale={done.stale} pruned={done.pruned}")
    if done.pruned:
        say(f"results that `receiver prune` has removed, and the function did not get: {done.pruned}")
    if done.twice:
        say(
            f"{done.twice} of the processed results arrived during the run, so the receiver's handler has had them too;"
            " if both add to the same number, it is too high"
        )
    if not done.events:
        say(f"the run found no events for RECEIVER_NAME={settings.consumer_name} and the queue of the credentials")


async def _reprocess(
    settings: Settings, name: str, function: OnResult, mistakes: Mistakes, *, details: bool
) -> Position:
    try:
        async with Lane(settings.dsn, LaneTimes(statement_s=BUDGET_S), name="receiver-reprocess") as lane:
            await check_essentials(lane)
            if reason := await state.why_unusable(lane):
                raise RepairRefused(f"the position of a run cannot be stored: {reason}; see `receiver migrate`")
            if is_handler_named(function, await read_configured_handler(lane, settings) or ""):
                say(
                    "warning: this is the receiver's own handler, which has had these results before; if it inserts"
                    " rows or adds to a number, that is done a second time"
                )
            async with TableReader(settings.dsn) as reader:
                size = await reader.estimate_rows()
            with closing(SubjectIndex()) as index:
                handler = Handler(function, mistakes, f"reprocess {settings.consumer_name} {name}")
                return await _finish(ReprocessRun(lane, index, settings.scope, name, handler), index, size)
    except HandlerFailed as failed:
        if details and failed.error is not None:
            for line in "".join(traceback.format_exception(failed.error)).splitlines():
                say(printable(line))
        raise RepairRefused(f"{failed}; correct it, and repeat the command to go on") from None
    except sqlite3.OperationalError as error:
        raise RepairRefused(f"cannot use a temporary file: {error}; check TMPDIR") from None


async def _finish(work: ReprocessRun, index: SubjectIndex, size: int) -> Position:
    position = await work.begin()
    if position.finished:
        say("this run had already finished; to start again, give --run another name")
        return position
    with progress("reading", size) as shown:
        await work.read_inbox(position, shown)
    with progress("reprocessing", index.count(position.after)) as shown:
        while True:
            before, position = position, await work.step()
            shown(position.events - before.events)
            if position.finished:
                return position
