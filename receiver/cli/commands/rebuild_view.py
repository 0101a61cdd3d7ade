"""`receiver rebuild-view`: repair views from the events in the inbox.

`receiver.core.repair.verify.rebuild` does the work, and explains why that is safe while receivers are running.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.lane import Lane
from orbit.runtime.output import write_lines
from orbit.terminal.progress import progress
from receiver.core.command.inspection import resolve_task_id
from receiver.core.command.run import EXIT_FAILURE, print_stderr, with_settings
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.repair.verify.reading import TableReader
from receiver.core.repair.verify.rebuild import rebuild_views
from receiver.core.settings import load_dsn
from receiver.core.setup.startup import check_essentials

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN


@with_settings(load_dsn)
async def rebuild_view(dsn: DSN, task_id: str | None, *, dry_run: bool, include_refused: bool) -> None:
    """Rebuild the views of all scopes. Exit with 1 if problems remain or tasks had to be skipped.

    A task is skipped while a conflicting or invalid event of it waits in the quarantine, because its stored events may
    be the wrong ones. `include_refused` rebuilds such tasks too.
    """
    warn_of_weak_tls(dsn)
    if task_id is not None:
        task_id = await resolve_task_id(task_id)  # the user may have given Celery's id, but the tables have Orbit's
    changes = unrepairable = 0
    skipped_tasks: set[str] = set()
    async with TableReader(dsn, task_id=task_id) as reader, Lane(dsn, name="receiver-rebuild") as lane:
        if not dry_run:
            await check_essentials(lane)
        with progress("rebuilding", await reader.estimate_rows()) as reader.progress:
            scopes = await reader.scopes()
            for scope in scopes:
                scope_changes, scope_unrepairable, scope_skipped = await rebuild_views(
                    reader, lane, scope, include_refused=include_refused, dry_run=dry_run
                )
                changes += scope_changes
                unrepairable += scope_unrepairable
                skipped_tasks |= scope_skipped
        # An event without a view would have been a change or a problem, so the views tell whether the task is known.
        if task_id is not None and not (changes or unrepairable or skipped_tasks):
            views = [await reader.views_of(scope, [task_id]) for scope in scopes]
            if not any(views):
                print_stderr(f"nothing to rebuild: task {task_id} has no stored event and no view")
    write_lines(f"{'would_change' if dry_run else 'changed'}={changes}")
    for skipped_id in sorted(skipped_tasks):
        print_stderr(f"left out: task {skipped_id}, because a refused event of it waits for a person")
    if skipped_tasks:
        print_stderr("to see which event is right, run: receiver quarantine list")
    if unrepairable:
        print_stderr(f"problems that the inbox cannot repair: {unrepairable}; to list them, run: receiver verify")
    if unrepairable or skipped_tasks:
        raise SystemExit(EXIT_FAILURE)
