"""`receiver prune --keys`: have Orbit forget the keys of removed tasks, so that they can run again."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import replace

from orbit.protocol.http.removal import ForgetKeys
from orbit.protocol.json.values import format_time, parse_time
from orbit.runtime.output import write_lines
from receiver.core.command.run import EXIT_FAILURE, connect_orbit_and_database, fail, read_settings, run_or_exit
from receiver.core.restore.fence import Fence
from receiver.core.retention.common import run_paced
from receiver.core.settings import load_settings
from receiver.core.setup.node import check_node
from receiver.core.setup.tables import check_tables

if TYPE_CHECKING:
    from datetime import timedelta

    from receiver.core.settings import Settings


def prune_keys(older_than: timedelta | None, key: str | None, *, dry_run: bool) -> None:
    """Forget the old keys or this one, and print their number. Exit with 1 if this one is not kept."""
    count = run_or_exit(_forget(read_settings(load_settings), older_than, key, dry_run=dry_run))
    write_lines(f"{'would_remove' if dry_run else 'removed'}_keys={count}")
    if key is not None and not count:
        message = "no removed task of this queue and application has that key; see: receiver show task --key KEY"
        fail(message, EXIT_FAILURE)


async def _forget(settings: Settings, older_than: timedelta | None, key: str | None, *, dry_run: bool) -> int:
    queue_id = settings.credentials.queue_id
    async with connect_orbit_and_database(settings, "receiver-prune") as (client, lane):
        await check_tables(lane)
        if not dry_run:
            await Fence.joined(lane, settings.scope)
        await check_node(client)
        request = ForgetKeys(key=UNSET if key is None else key, dry_run=dry_run)
        if older_than is not None:
            now = parse_time((await client.get_removal(queue_id)).now, "now")
            request = replace(request, submitted_before=format_time(now - older_than))
        count = 0
        while True:
            answer = await run_paced(client.forget_keys(queue_id, request))
            count += answer.forgotten
            if answer.next is UNSET:
                return count
            request = replace(request, after=answer.next)
