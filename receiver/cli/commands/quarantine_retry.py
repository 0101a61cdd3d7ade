"""`receiver quarantine retry`: store refused events in this process, with the checks of a delivery."""

from __future__ import annotations

from contextlib import aclosing, asynccontextmanager
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.runtime.logs import configure_logging
from orbit.runtime.shutdown import shutdown_signals
from orbit.sdk import DeliveryState, OrbitClient, OrbitError
from orbit.sdk.task_ids import has_orbit_form
from orbit.terminal.lines import word
from orbit.terminal.printer import Printer
from receiver.cli.commands.quarantine import ids_in_state, require_ids_or_option, unknown_delivery_message
from receiver.core.command.inspection import (
    find_orbit_discards,
    try_orbit_request,
)
from receiver.core.command.run import EXIT_FAILURE, EXIT_INTERRUPTED, print_stderr, with_settings
from receiver.core.fatal_errors import explain_error
from receiver.core.inbox.outcome import Applied, EventRefused, HandlerFailed, ProbablyHandled, Undecided
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.store import Store
from receiver.core.observe.backlog import read_backlog
from receiver.core.quarantine.refusal import explain_refusal
from receiver.core.quarantine.retry import by_hand_times, record_failure, retry_in_order
from receiver.core.quarantine.rows import CALL_S, Quarantine
from receiver.core.records.quarantine import QuarantineState
from receiver.core.repair import reports
from receiver.core.repair.results import refuse_before_replay
from receiver.core.restore.deliveries import find_deliveries
from receiver.core.restore.fence import Fence
from receiver.core.restore.replayed import retrying
from receiver.core.settings import load_consume_settings
from receiver.core.setup.admission import Admission
from receiver.core.setup.binding import check_binding
from receiver.core.setup.startup import check_at_start
from receiver.core.setup.tables import ALL_TABLES, check_tables

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
    from contextlib import AbstractAsyncContextManager

    from receiver.core.quarantine.retry import Retried
    from receiver.core.settings import ConsumeSettings

_PAGE_SIZE: Final = 64
"""So many events are read together, which limits the memory that they need."""
_STOP_TIMEOUT_S: Final = 5.0

_DISCARDED: Final = "to store it all the same, add --include-discarded"
_READ_DETAILS: Final = "for the details of one, run: receiver quarantine show DELIVERY_ID --show-error"
_PROBABLY_HANDLED: Final = (
    "results of its time were pruned, so your handler has probably had it; discard it, or check your rows and name its"
    " id in place of --all"
)
_COPY_IS_GONE: Final = (
    "it was discarded, and a restore or pruning has removed its copy from the quarantine, so only a backup has it"
)


@with_settings(load_consume_settings)
async def retry(
    settings: ConsumeSettings, delivery_ids: Sequence[str], *, everything: bool, include_discarded: bool, as_json: bool
) -> None:
    """Store the chosen events, and have Orbit acknowledge them."""
    require_ids_or_option(delivery_ids, everything, "--all")
    await _store_events(
        settings, delivery_ids, are_named=not everything, include_discarded=include_discarded, as_json=as_json
    )


async def _store_events(
    settings: ConsumeSettings,
    delivery_ids: Sequence[str],
    *,
    are_named: bool,
    include_discarded: bool,
    as_json: bool,
) -> None:
    """Store these events of the quarantine, or all open ones if none is named. Exit with 1 unless all are stored.

    Only if the operator has named them (`are_named`) are events stored that the handler has probably had, or whose key
    a new task has reused.
    """
    configure_logging("ERROR")
    printer = Printer(as_json, one_by_one=True)
    stored_ids: set[str] = set()

    def show(fields: dict[str, str | None]) -> None:
        printer.members({name: word(value) for name, value in fields.items() if value is not None})

    async def store_chosen() -> None:
        for is_left_out, group in groupby(chosen_ids, key=left_out.__contains__):
            if is_left_out:
                for delivery_id in group:
                    show({"delivery_id": delivery_id, "outcome": "discarded", "reason": _DISCARDED})
                continue
            async with aclosing(writer.retry(list(group), are_named=are_named)) as ends:
                async for end in ends:
                    if isinstance(end.verdict, Applied):
                        stored_ids.add(end.delivery_id)
                    outcome = await _conclude(quarantine, end)
                    show({"delivery_id": end.delivery_id, **outcome, "key": end.key})

    async with _open_writer(settings) as writer:
        quarantine = writer.quarantine
        candidates = delivery_ids or await quarantine.open_ids_in_order()
        discarded = await _find_discarded(quarantine, candidates)
        chosen_ids = delivery_ids or [delivery_id for delivery_id in candidates if delivery_id not in discarded]
        left_out = set() if include_discarded else discarded
        if not delivery_ids:
            await _report_stored(settings, quarantine, await _find_unreported(quarantine))
        # Orbit must also learn what an interrupted run has stored, or `status` would count that as failed.
        with shutdown_signals(_STOP_TIMEOUT_S, _report_interruption) as shutdown:
            is_done = await shutdown.unless(store_chosen())
            if not is_done:  # more may be committed than was printed
                stored_ids.update(ids_in_state(QuarantineState.STORED, await quarantine.read_states(chosen_ids)))
            await _report_stored(settings, quarantine, sorted(stored_ids))
        if is_done and not delivery_ids:
            await _tell_of_results_without_copy(quarantine)
    if unstored := set(chosen_ids) - stored_ids:
        count = f"not stored: {len(unstored)} of {len(set(chosen_ids))}"
        print_stderr(f"{count}; {_READ_DETAILS}" if is_done else count)
        raise SystemExit(EXIT_FAILURE if is_done else _report_interruption())


def _report_interruption(_signals: int = 1) -> int:
    print_stderr("error: interrupted; to go on, repeat the command")
    return EXIT_INTERRUPTED


async def _find_discarded(quarantine: Quarantine, delivery_ids: Sequence[str]) -> set[str]:
    states = await quarantine.read_states(delivery_ids)
    in_orbit = await find_orbit_discards(ids_in_state(QuarantineState.OPEN, states))
    return in_orbit.union(ids_in_state(QuarantineState.DISCARDED, states))


async def _tell_of_results_without_copy(quarantine: Quarantine) -> None:
    """The quarantine has no copy if it was full, or if the receiver has stopped before it could write one."""
    backlog = await try_orbit_request(
        partial(read_backlog, quarantine=quarantine), "it is not known whether Orbit has further failed results"
    )
    if backlog is not None and (count := backlog.failed.total - len(await quarantine.open_delivery_ids())) > 0:
        print_stderr(
            f"further failed results, which only Orbit has: {count}. Start a receiver, and run:"
            " receiver quarantine redeliver"
        )


async def _find_unreported(quarantine: Quarantine) -> list[str]:
    """Return the stored results that Orbit still counts as failed, as after an earlier run was killed."""
    if not (stored_ids := await quarantine.stored_ids()):
        return []
    deliveries = await try_orbit_request(
        partial(find_deliveries, delivery_ids=stored_ids), "it is not known whether Orbit was told of earlier retries"
    )
    return [delivery.delivery_id for delivery in deliveries or () if delivery.state is not DeliveryState.ACKED]


class _Writer(NamedTuple):
    """Stores events of the quarantine, with the checks of a delivery."""

    quarantine: Quarantine
    store: Store
    batch_size: int | None
    budget_s: float
    admission: Admission
    fence: Fence
    retrying: Callable[[Iterable[str | None]], AbstractAsyncContextManager[None]]

    async def retry(self, delivery_ids: Sequence[str], *, are_named: bool) -> AsyncGenerator[Retried]:
        """Like `retry_in_order`, for any number of events. Raises Refusal if none of them may be stored now."""
        async with InboxQueue(self.store, batch_size=self.batch_size, budget_s=self.budget_s, sequential=True) as queue:
            for start in range(0, len(delivery_ids), _PAGE_SIZE):
                page = delivery_ids[start : start + _PAGE_SIZE]
                await self._check()
                event_ids = list((await self.quarantine.read_event_ids(page)).values())
                with self.admission.requested(*(event_ids if are_named else ()), are_named=True):
                    async with self.retrying(event_ids), aclosing(retry_in_order(queue, self.quarantine, page)) as ends:
                        async for end in ends:
                            yield end
                            if isinstance(end.verdict, Undecided) and end.delivery_id != page[-1]:
                                await self._check()

    async def _check(self) -> None:
        """The store makes these checks too, but would fail for each event in turn."""
        await self.quarantine.lane.read(self.fence.check, budget_s=CALL_S)
        await self.quarantine.lane.read(self.admission.check_notes, budget_s=CALL_S)


@asynccontextmanager
async def _open_writer(settings: ConsumeSettings) -> AsyncIterator[_Writer]:
    """Check the database, its binding and its fence, and yield a writer that goes on checking them.

    Only Orbit knows whether a restore has lost results, so this raises OrbitError during an outage.
    """
    async with OrbitClient(settings.url, settings.credentials) as client:
        async with Lane(settings.dsn, name="receiver-retry") as lane:
            await check_at_start(lane)
            await check_tables(lane, writes=ALL_TABLES)
            await check_binding(client, lane, settings)
            subscription = await client.get_subscription(settings.subscription_id)
            fence = await Fence.joined(lane, settings.scope)
            admission = Admission(settings, fence.require, fence.check_server)
            await admission.prepare(lane, subscription, subscription.binding or None)
            await refuse_before_replay(lane, settings)
        hosts = Hosts(settings.dsn.hosts, admit=admission.admit_connection)
        times = by_hand_times(settings.call_timeout_s)
        async with (
            Lane(settings.dsn, times, name="receiver-retry", hosts=hosts) as lane,
            LanePool(settings.dsn, 1, times, name="receiver-retry-aside", hosts=hosts) as side_lanes,
        ):
            store = Store(lane, **admission.for_store)
            yield _Writer(
                *(Quarantine(side_lanes, **settings.scope), store, settings.batch_size, times.work_s, admission, fence),
                retrying=partial(retrying, client, settings.subscription_id, store, side_lanes),
            )


async def _report_stored(settings: ConsumeSettings, quarantine: Quarantine, delivery_ids: Sequence[str]) -> None:
    if not delivery_ids:
        return
    event_of_entry = await quarantine.read_event_ids(delivery_ids)
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            uncovered = await reports.report_stored(client, settings.subscription_id, quarantine, event_of_entry)
    except OrbitError as error:
        await quarantine.request_retry(delivery_ids)  # whoever takes the request finds a duplicate, and reports it
        print_stderr(f"Orbit was not told of the stored events, so a running receiver will: {explain_error(error)}")
        return
    for delivery_id in sorted(uncovered):
        print_stderr(f"the result of delivery {delivery_id} is stored, but {reports.NOT_COVERED}")


async def _conclude(quarantine: Quarantine, end: Retried) -> dict[str, str]:
    """Record a handler's new failure. Return the outcome, with a reason if the event is not stored."""
    delivery_id, verdict, _ = end
    if isinstance(verdict, Applied):
        return {"outcome": verdict.outcome}
    if verdict is None:
        was_discarded = await find_orbit_discards([delivery_id] if has_orbit_form(delivery_id) else [])
        return {
            "outcome": "unknown",
            "reason": _COPY_IS_GONE if was_discarded else unknown_delivery_message(delivery_id),
        }
    if isinstance(verdict, ProbablyHandled):
        return {"outcome": "skipped", "reason": _PROBABLY_HANDLED}
    reason = explain_refusal(verdict if isinstance(verdict, EventRefused) else verdict.failure)
    if isinstance(verdict, HandlerFailed):
        reason += "; repair the function"
        try:
            await record_failure(quarantine, delivery_id, verdict)
        except DatabaseError as problem:
            print_stderr(f"the new failure of delivery {delivery_id} may not be recorded: {problem}")
    return {"outcome": verdict.outcome, "reason": reason}
