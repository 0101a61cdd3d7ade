"""`receiver rebuild-view`: repair views from the inbox. `verify.rebuild` says why it can run at any time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.lane import Lane
from orbit.runtime.output import write_lines
from orbit.terminal.progress import progress
from receiver.commands.reading import task_to_repair
from receiver.commands.run import FAILURE, say, with_settings
from receiver.repair.verify.reading import TableReader
from receiver.repair.verify.rebuild import rebuild_views
from receiver.settings import load_dsn, warn_of_weak_tls
from receiver.setup.startup import check_essentials

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN


@with_settings(load_dsn)
async def rebuild_view(dsn: DSN, task_id: str | None, *, dry_run: bool, include_refused: bool) -> None:
    """Rebuild the views of all scopes, and say what remains."""
    warn_of_weak_tls(dsn)
    if task_id is not None:
        task_id = await task_to_repair(task_id)
    changes = left = 0
    left_out: set[str] = set()
    async with TableReader(dsn, task_id=task_id) as reader, Lane(dsn, name="receiver-rebuild") as lane:
        if not dry_run:
            await check_essentials(lane)
        with progress("rebuilding", await reader.estimate_rows()) as reader.progress:
            scopes = await reader.scopes()
            for scope in scopes:
                done, rest, out = await rebuild_views(
                    reader, lane, scope, include_refused=include_refused, dry_run=dry_run
                )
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
