"""Applications, namespaces and queues: find or create one by its name, and list them. They are never deleted."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from msgspec import Struct

from orbit.mysql.errors import DuplicateKey
from orbit.protocol.json.values import format_time, new_id
from orbit.server.records import names as sql
from orbit.server.records import queues
from orbit.server.services import audit
from orbit.server.services.responses import named, shown

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import Transaction


class Raced(Exception):
    """Another process created the name between the SELECT and the INSERT. Run the transaction again."""


class UnknownName(Exception):
    """There is no application, namespace or queue with this name."""


class Found(NamedTuple):
    """The id of a name, and whether this call created it."""

    id: str
    created: bool


class Application(Struct, frozen=True, kw_only=True):
    """A program that submits tasks or consumes events."""

    application_id: str
    name: str
    created_at: str


class Namespace(Struct, frozen=True, kw_only=True):
    """A group of queues with their subscriptions."""

    namespace_id: str
    name: str
    created_at: str


class Queue(Struct, frozen=True, kw_only=True):
    """A queue with the names that identify it."""

    queue_id: str
    namespace: str
    environment: str
    name: str
    paused: bool
    retention_days: int | None
    created_at: str


async def application(tx: Transaction, name: str, *, create: bool) -> Found:
    """Find an application, or create it with `create`. Raises UnknownName or Raced."""
    return await _find(tx, sql.APPLICATION, {"name": name}, "application", create=create)


async def namespace(tx: Transaction, name: str, *, create: bool) -> Found:
    """Find a namespace, or create it with `create`. Raises UnknownName or Raced."""
    return await _find(tx, sql.NAMESPACE, {"name": name}, "namespace", create=create)


async def queue(tx: Transaction, namespace_id: str, environment: str, name: str, *, create: bool) -> Found:
    """Find a queue, or create it with `create` and record this in the audit. Raises UnknownName or Raced."""
    identity = {"namespace_id": namespace_id, "environment": environment, "name": name}
    found = await _find(tx, sql.QUEUE, identity, f"queue in environment {environment}:", create=create)
    if found.created:
        await audit.note_admin(
            tx,
            "queue.create",
            found.id,
            {"environment": environment, "name": name},
            namespace_id=namespace_id,
            queue_id=found.id,
        )
    return found


async def set_retention(tx: Transaction, queue_id: str, days: int | None) -> None:
    """Set how long a queue keeps finished tasks; None means forever. Raises UnknownName."""
    row = await tx.fetch_one(queues.LOCK, {"queue_id": queue_id})
    if row is None:
        raise UnknownName(f"there is no queue {queue_id}")
    await tx.execute(queues.SET_RETENTION, {"id": queue_id, "retention_days": days})
    await audit.note_admin(
        tx, "queue.retention", queue_id, {"retention_days": days}, namespace_id=row[0], queue_id=queue_id
    )


async def list_applications(tx: Transaction) -> list[Application]:
    """List all applications by name."""
    rows = await tx.fetch_whole(sql.APPLICATIONS)
    return [
        Application(application_id=id_, name=name, created_at=format_time(at))
        for id_, name, at in sorted(rows, key=lambda row: str(row[1]))
    ]


async def list_namespaces(tx: Transaction) -> list[Namespace]:
    """List all namespaces by name."""
    rows = await tx.fetch_whole(sql.NAMESPACES)
    return [
        Namespace(namespace_id=id_, name=name, created_at=format_time(at))
        for id_, name, at in sorted(rows, key=lambda row: str(row[1]))
    ]


async def list_queues(tx: Transaction) -> list[Queue]:
    """List all queues by namespace, environment and name."""
    rows = named(queues.COLUMNS, await tx.fetch_whole(queues.ALL))
    found = [shown(Queue, row, retention_days=row["retention_days"]) for row in rows]
    return sorted(found, key=lambda record: (record.namespace, record.environment, record.name))


async def _find(
    tx: Transaction, table: sql.NameStatements, identity: Mapping[str, str], kind: str, *, create: bool
) -> Found:
    row = await tx.fetch_one(table.find, identity)
    if row is not None:
        return Found(str(row[0]), created=False)
    if not create:
        raise UnknownName(f"there is no {kind} {identity['name']}")
    made = new_id()
    try:
        await tx.execute(table.make, {**identity, table.id: made}, report_duplicate=True)
    except DuplicateKey:
        raise Raced from None
    return Found(made, created=True)
