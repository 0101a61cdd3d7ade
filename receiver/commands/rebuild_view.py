"""`receiver rebuild-view`: repair views from the inbox. `verify.rebuild` says why it can run at any time."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from orbit.mysql.lane import Lane
from orbit.runtime.output import write_lines
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument
from orbit.terminal.progress import progress
from receiver.commands.run import FAILURE, log_level_option, say, with_settings
from receiver.repair.verify.reading import Reader
from receiver.repair.verify.rebuild import rebuild
from receiver.settings import load_dsn, warn_of_exposure
from receiver.setup.startup import check_again

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN


@click.command("rebuild-view", epilog=examples("receiver rebuild-view --dry-run", "receiver rebuild-view"))
@click.option("--task", "task_id", metavar="ID", type=IdArgument(), help="Only rebuild the view of this task.")
@click.option("--dry-run", is_flag=True, help="Change nothing, and say how many views would change.")
@click.option(
    "--include-refused",
    is_flag=True,
    help="Also rebuild the views of tasks with a conflicting or invalid event that waits for a person. First make sure"
    " that the stored events are right.",
)
@log_level_option
@with_settings(load_dsn)
async def rebuild_view(dsn: DSN, task_id: str | None, *, dry_run: bool, include_refused: bool) -> None:
    """Repair views that do not fit the stored events.

    It prints the number of changes. Receivers can go on meanwhile. It deletes nothing, and does not change views whose
    last event is missing. It also leaves out and names tasks with a conflicting or invalid event in the quarantine,
    because that can be the right one. A failed handler leaves no task out. The account needs SELECT, INSERT and UPDATE.

    The exit code is 0 if no problems remain, and 1 otherwise.
    """
    warn_of_exposure(dsn)
    changes = left = 0
    left_out: set[str] = set()
    async with Reader(dsn, task_id=task_id) as reader, Lane(dsn, name="receiver-rebuild") as lane:
        if not dry_run:
            await check_again(lane)
        with progress("rebuilding", await reader.size()) as reader.progress:
            scopes = await reader.scopes()
            for scope in scopes:
                done, rest, out = await rebuild(reader, lane, scope, include_refused=include_refused, dry_run=dry_run)
                changes += done
                left += rest
                left_out |= out
        # An event without a view would have been a change or a problem, so the views tell whether the task is known.
        if task_id is not None and not (changes or left or left_out):
            views = [await reader.views_of(scope, [task_id]) for scope in scopes]
            if not any(views):
                say(f"nothing to rebuild: task {task_id} has no stored event and no view")
    write_lines(f"{'would_change' if dry_run else 'changed'}={changes}")
    for one in sorted(left_out):
        say(f"left out: task {one}, because a refused event of it waits for a person")
    if left_out:
        say("to see which event is right, run: receiver quarantine list")
    if left:
        say(f"problems that the inbox cannot repair: {left}; to list them, run: receiver verify")
    if left or left_out:
        raise SystemExit(FAILURE)
