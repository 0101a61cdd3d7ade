"""Warn before a repair that may double the user's rows, or leave them out.

Each of these repairs can be intended, so a script goes on. Only a person at a terminal is asked.
"""

from __future__ import annotations

import signal
import sys
from typing import TYPE_CHECKING

from orbit.sdk import ReplaySource
from orbit.sdk.usercode.named import is_named
from orbit.terminal.lines import printable
from receiver.commands.run import FAILURE, fail, say
from receiver.handler.mistakes import Kind
from receiver.observe import mistakes
from receiver.settings import UNNAMED
from receiver.setup.names import names_of

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.sdk import Subscription
    from receiver.handler.function import OnResult
    from receiver.settings import ConsumeSettings, Settings


async def before_replay(
    lane: Lane, settings: ConsumeSettings, subscription: Subscription, source: ReplaySource
) -> None:
    """Warn, and record what `status` must report afterwards. Raises DatabaseError. Safe to cancel."""
    if settings.handler is None:
        await mistakes.note_handler(lane, settings, ())
        return
    usual = await mistakes.usual_handler(lane, settings)
    if usual and usual != UNNAMED and not is_named(settings.handler, usual):
        _confirm(f"the receiver last ran with {usual}, which never gets what is replayed with {settings.handler_name}")
    earlier = (await names_of(lane, settings.scope, subscription)).others
    # What this name has acknowledged and lost, the other one has lost too.
    if source is not ReplaySource.ACKNOWLEDGED and (other := await mistakes.twin(lane, settings, earlier)):
        _confirm(f"the receiver {other} has the same handler, so a replay can double your rows")
        await mistakes.note(lane, settings, Kind.SAME_HANDLER, other)


async def before_reprocess(lane: Lane, settings: Settings, function: OnResult) -> None:
    """Raises NotCommitted. Safe to cancel."""
    if is_named(function, await mistakes.usual_handler(lane, settings) or ""):
        say(
            "warning: this is the receiver's own handler, which has had these results before; if it inserts rows or"
            " adds to a number, that is done a second time"
        )


def _confirm(danger: str) -> None:
    say(f"warning: {printable(danger)}")
    if not all(one is not None and one.isatty() for one in (sys.stdin, sys.stderr)):
        return
    say("replay all the same? [y/N]")
    # The event loop has nothing to do meanwhile, but its own handler of Ctrl-C would wait for the line.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        answer = sys.stdin.readline()
    finally:
        signal.signal(signal.SIGINT, before)
    if answer.strip().lower() not in {"y", "yes"}:
        fail("nothing was replayed", FAILURE)
