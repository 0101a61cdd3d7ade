"""Keep the lease of a running attempt."""

from __future__ import annotations

import logging
from datetime import datetime

from orbit.protocol.json.values import new_id
from orbit.runtime import lease_clock
from orbit.sdk.runner.link import GaveUp, Link, PermanentRefusal
from orbit.sdk.runner.live import Execution
from orbit.sdk.runner.outcome import TOO_LATE
from orbit.sdk.runner.rules import (
    RequestType,
    renew_at,
)
from orbit.sdk.worker.connection import WorkerConnection
from orbit.sdk.worker.lease import WorkerResult

_log = logging.getLogger(__name__)


async def keep_renewing(link: Link, execution: Execution) -> None:
    """Renew the lease until the report is confirmed or the lease is over."""
    live, asked_at = execution.live, execution.start_asked_at

    def done() -> bool:
        return live.settled or live.over or live.asked or live.stopped in TOO_LATE

    async def renew(connection: WorkerConnection) -> WorkerResult:
        nonlocal asked_at
        asked_at = lease_clock.now()
        return await connection.renew(new_id(), live.attempt)

    last: datetime | None = None
    while True:
        await live.changes.until(done, renew_at(asked_at, live.deadline))
        try:
            renewed = await link.ask(RequestType.RENEW, renew, give_up=lambda _: done())
        except GaveUp:
            return
        except PermanentRefusal as error:
            if not live.settled:
                _log.warning("attempt %s: the lease is lost: %s", live.attempt.attempt_id, error.code)
                live.lost()
            return
        live.granted(renewed.lease)
        until = renewed.lease.lease_until
        if until is None or (last is not None and until <= last):
            return  # the lease already lasts until the end of the attempt's time
        last = until
