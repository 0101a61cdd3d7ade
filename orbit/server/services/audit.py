"""The audit of manual changes. It is written in the same transaction as the change."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from orbit.protocol.json import strict
from orbit.server.records import audit as sql

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.services.caller import Caller


async def note(
    tx: Transaction,
    caller: Caller,
    action: str,
    object_id: str,
    details: Mapping[str, strict.Value],
    *,
    evidence: str | None = None,
) -> None:
    """Record that the caller did `action`, and for which person if it has named one.

    `details` must not contain a payload, result or secret. `evidence` is the canonical text of a person's evidence.
    """
    person = {} if caller.on_behalf_of is None else {"by": caller.on_behalf_of}
    await _note(
        tx,
        actor=caller.credential_id,
        action=action,
        object_id=object_id,
        details={**details, **person},
        evidence=evidence,
        namespace_id=caller.namespace_id,
        queue_id=caller.queue_id,
    )


async def note_admin(
    tx: Transaction, action: str, object_id: str, details: strict.Value, *, namespace_id: str, queue_id: str
) -> None:
    """Record that somebody did `action` with `orbit-admin`, which has no credential."""
    await _note(
        tx,
        actor="orbit-admin",
        action=action,
        object_id=object_id,
        details=details,
        evidence=None,
        namespace_id=namespace_id,
        queue_id=queue_id,
    )


async def _note(tx: Transaction, *, details: strict.Value, **row: str | None) -> None:
    await tx.execute(sql.NOTE, {**row, "details": strict.canonical(details).decode()})
