"""Connect an `Outage` with the consumer that it pauses, and with the tests that end it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from receiver.inbox.outcome import EventRefused, HandlerFailed
from receiver.startup import check_again

if TYPE_CHECKING:
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.sdk import EventConsumer
    from receiver.inbox.store import Store
    from receiver.outage import Outage


async def recover(outage: Outage, consumer: EventConsumer, store: Store, probe: tuple[Lane, Store]) -> Never:
    """Pause `consumer` in each outage, until the tests on `probe` succeed. Runs for ever. Safe to cancel."""
    await outage.watch(
        lambda: _check_again(probe, outage),
        look=lambda: store.recorded(()),
        pause=consumer.pause,
        resume=consumer.resume,
    )


async def _check_again(probe: tuple[Lane, Store], outage: Outage) -> None:
    lane, store = probe
    await check_again(lane)
    await store.rehearse()
    if not await store.prove_commit() and outage.in_doubt is not None:
        # The outage began with the first events, so there is no row yet for a test COMMIT. Commit one of the events.
        with suppress(EventRefused):
            await store.apply(outage.in_doubt)
    await _try_handler(store, outage)


async def _try_handler(store: Store, outage: Outage) -> None:
    """Apply the events for which the handler failed, until it succeeds for one. Raises HandlerFailed."""
    failure: HandlerFailed | None = None
    for event in list(outage.refused.values()):
        try:
            await store.apply(event)
        except HandlerFailed as error:
            failure = error
        except EventRefused:
            continue  # it conflicts with another event now, which says nothing about the handler
        else:
            outage.stored()
            return
    if failure is not None:
        raise failure
