"""Connect an `Outage` with the consumer that it pauses, and with the tests that end it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from receiver.inbox.outcome import EventRefused
from receiver.setup.startup import check_again

if TYPE_CHECKING:
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.sdk import EventConsumer
    from receiver.inbox.store import Store
    from receiver.observe.outage import Outage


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
    lane.admit_again()  # another database's dump may have been loaded meanwhile
    await check_again(lane)
    await store.rehearse()
    if not await store.prove_commit() and outage.in_doubt is not None:
        # The outage began with the first events, so there is no row yet for a test COMMIT. Commit one of the events.
        with suppress(EventRefused):
            await store.apply(outage.in_doubt)
