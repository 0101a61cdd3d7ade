"""`receiver verify`: check the stored events and views for inconsistencies, and print a line for each fault.

`receiver.core.repair.verify.examine` has the checks, and explains why they are safe while receivers are running.

Without --platform, the database's DSN is enough, so `settings` is None.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from orbit.mysql.lane import Lane
from orbit.runtime.advice import as_typed
from orbit.runtime.output import write_lines
from orbit.sdk import OrbitClient
from orbit.terminal.lines import line, word
from orbit.terminal.progress import progress
from receiver.core.command.inspection import find_orbit_discards
from receiver.core.command.run import (
    EXIT_FAILURE,
    clear_progress_bar,
    print_stderr,
    read_settings,
    read_subscribed_settings,
    run_or_exit,
)
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.consume.subscription import find_subscription
from receiver.core.records.fence import is_paused
from receiver.core.records.outbox.rows import Outbox
from receiver.core.repair.verify.examine import find_faults
from receiver.core.repair.verify.orbit_comparison import compare_inbox, compare_outbox
from receiver.core.repair.verify.reading import TableReader
from receiver.core.repair.verify.rules import Fault, Problem, Scope
from receiver.core.restore.gap import MissedKind, find_missed
from receiver.core.restore.loss import LossCheck
from receiver.core.settings import load_dsn
from receiver.core.setup.senders import Senders, describe_other_senders
from receiver.core.setup.tables import check_tables_of

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection

    from orbit.mysql.dsn import DSN
    from receiver.core.records.quarantine import QuarantinedIds
    from receiver.core.settings import ConsumeSettings


def verify(ignored: Collection[str], *, platform: bool, as_json: bool) -> None:
    """Print the problems, and exit with 1 if there are any."""
    settings = read_subscribed_settings() if platform else None
    dsn = read_settings(load_dsn) if settings is None else settings.dsn
    warn_of_weak_tls(dsn)
    if settings is None:
        run_or_exit(check_tables_of(dsn))
    if run_or_exit(_verify(dsn, settings, ignored, as_json=as_json)):
        raise SystemExit(EXIT_FAILURE)


async def _verify(dsn: DSN, settings: ConsumeSettings | None, ignored: Collection[str], *, as_json: bool) -> int:
    """Print each fault and a summary, and return the number of faults. `ignored` has the kinds to leave out."""
    started_at = time.monotonic()
    fault_count = 0
    async with TableReader(dsn) as reader:
        with progress("checking", await reader.estimate_rows()) as reader.progress:
            async for scope, all_faults in _find_all_faults(reader, settings):
                faults = [fault for fault in all_faults if fault.problem not in ignored]
                fault_count += len(faults)
                if faults:
                    clear_progress_bar()
                    write_lines(*(_format_fault(scope, fault, as_json=as_json) for fault in faults))
    problems = "no problems" if fault_count == 0 else f"{fault_count} problem{'s' * (fault_count > 1)}"
    print_stderr(
        f"{reader.events_read} events and {reader.views_read} views"
        f" in {time.monotonic() - started_at:.0f} s: {problems}"
    )
    return fault_count


async def _find_all_faults(
    reader: TableReader, settings: ConsumeSettings | None
) -> AsyncIterator[tuple[Scope, list[Fault]]]:
    """Yield the faults in batches, each with its scope. With `settings`, also compare with Orbit."""
    for scope in await reader.scopes():
        # Refused events are reported first, because they mean that a stored event may be wrong, rather than its view.
        # An event that an operator has discarded in Orbit is left out, although the quarantine may not know of that
        # yet.
        refused = await reader.open_refusals(scope)
        discarded = await find_orbit_discards([refusal.delivery_id for refusal in refused])
        yield scope, [_refusal_fault(refusal) for refusal in refused if refusal.delivery_id not in discarded]
        async for faults in find_faults(reader, scope):
            yield scope, faults
    if settings is not None:
        scope = Scope(settings.consumer_name, settings.credentials.queue_id)
        async with OrbitClient(settings.url, settings.credentials) as client:
            await find_subscription(client, settings)  # raises if it is missing or unsuitable
            async with Lane(settings.dsn, name="receiver-verify", only_reads=True) as lane:
                if await is_paused(lane, scope._asdict()):
                    yield scope, [Fault(Problem.NOT_COMPARED, "a backup is being restored; see: receiver status")]
                loss_check = LossCheck(client, lane, scope._asdict(), settings.subscription_id)
                async for faults in compare_inbox(client, settings.subscription_id, reader, scope, loss_check):
                    yield scope, faults
                for gap in await find_missed(client, lane, settings):
                    if gap.kind is MissedKind.UNHANDLED:
                        continue  # the inbox has those
                    problem = Problem.NOT_STORED if gap.missed else Problem.NOT_COMPARED
                    yield scope, [Fault(problem, f"{gap.title}; see: receiver status")]
                if other_senders := await Senders(client, lane, settings).find_others():  # their tasks would look lost
                    clear_progress_bar()
                    print_stderr(f"the outbox was not compared: {describe_other_senders(other_senders)}")
                else:
                    outbox = Outbox(lane, scope.queue_id)
                    async for faults in compare_outbox(client, outbox, loss_check.permanent_losses.removed_until):
                        yield scope, faults
                if removed_until := await loss_check.permanent_losses.removed_until():
                    clear_progress_bar()
                    print_stderr(
                        f"Orbit has removed the events up to {removed_until}, so only the last of them were compared"
                    )


def _refusal_fault(refusal: QuarantinedIds) -> Fault:
    detail = f"this event was refused ({refusal.reason}) and waits for a person; run: receiver quarantine show"
    return Fault(
        Problem.EVENT_REFUSED, f"{detail} {refusal.delivery_id}", refusal.task_id, refusal.event_id, refusal.delivery_id
    )


def _format_fault(scope: Scope, fault: Fault, *, as_json: bool) -> str:
    names = ("problem", "task_id", "key", "event_id", "delivery_id")
    fields = {name: getattr(fault, name) for name in names} | {"detail": as_typed(fault.detail)} | scope._asdict()
    return line({name: word(value) for name, value in fields.items() if value}, as_json=as_json)
