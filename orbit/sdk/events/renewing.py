"""Renew the leases of deliveries whose handlers take long, so that nobody else gets them meanwhile."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit.protocol.events.verdicts import BATCH_MAX
from orbit.runtime import lease_clock
from orbit.sdk.errors import SessionRefused

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.events.frames import Proof
    from orbit.sdk.events.book import LeaseTable
    from orbit.sdk.events.connection import EventConnection

LOOKS: Final = 6
"""How often to look for due renewals during one lease. They are due after a third of it, so there are several tries."""

_log = logging.getLogger(__name__)


async def keep_renewing(
    connection: EventConnection, table: LeaseTable, lease_s: float, on_renewed: Callable[[str, float], object]
) -> None:
    """Renew on this connection until cancelled. `lease_s` is the usual length of a lease.

    If Orbit refuses for the moment, this tries again at the next look. Raises other errors of the connection.
    """
    while True:
        await lease_clock.sleep(lease_s / LOOKS)
        due = table.to_renew(lease_clock.now())
        for start in range(0, len(due), BATCH_MAX):
            # Handlers can end while an earlier part is being renewed.
            running = {proof.delivery_id for proof in table.to_renew(lease_clock.now())}
            if proofs := [proof for proof in due[start : start + BATCH_MAX] if proof.delivery_id in running]:
                await _renew(connection, table, proofs, on_renewed)


async def _renew(
    connection: EventConnection, table: LeaseTable, proofs: list[Proof], on_renewed: Callable[[str, float], object]
) -> None:
    try:
        renewed = await connection.renew(proofs)
    except SessionRefused as error:
        if not error.temporary:
            raise
        _log.warning("%s; renewing the leases later", error)
        return
    for verdict, deadline, renew_at in renewed:
        table.renewed(verdict, deadline, renew_at)
        if verdict.code is None:
            on_renewed(verdict.delivery_id, deadline)
        else:
            _log.warning(
                "delivery %s: its lease cannot be renewed (%s); it may be delivered again while its handler runs",
                verdict.delivery_id,
                verdict.code,
            )
