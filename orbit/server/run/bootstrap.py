"""Create a credential, with its application, namespace, environment and queue. This needs no other credential.

Existing names are used, so a second run adds a credential to the same names. The token is only shown once, because the
database only has its digest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit.mysql.dsn import DSN
from orbit.mysql.pool import LanePool
from orbit.protocol.http.permissions import GRANTED_BY, Permission
from orbit.protocol.json.values import Secret, parse_name
from orbit.protocol.limits import Limits
from orbit.runtime.process.loop import run
from orbit.server.records.migrate import check_schema
from orbit.server.services import credentials, names
from orbit.server.services.credentials import Credential, Scope

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.transaction import Transaction

T = TypeVar("T")

_ALWAYS: Final = (Permission.TASKS_SUBMIT, Permission.TASKS_READ, Permission.TASKS_CANCEL)


def bootstrap(
    dsn: DSN | str,
    *,
    application: str,
    namespace: str,
    environment: str,
    queue: str,
    worker_access: bool = False,
    event_access: bool = False,
    queue_access: bool = False,
    task_access: bool = False,
    schedule_access: bool = False,
    permissions: Sequence[Permission] = (),
    create_names: bool = True,
) -> dict[str, Any]:
    """Create missing names and one new credential. Return the content of a credentials file.

    `permissions` replaces all permissions that the other arguments give. Without `create_names`, raises UnknownName
    instead of creating one.

    This blocks and runs its own event loop, so do not call it in a thread with a running one. Raises InvalidValue for a
    name, InvalidDSN, migrate.UnknownSchema and the errors of `LanePool.run`. After CommitUnconfirmed, just run it
    again: a credential whose token was never shown does no harm.
    """
    target = DSN.parse(dsn) if isinstance(dsn, str) else dsn
    given = {
        "application": parse_name(application, "application"),
        "namespace": parse_name(namespace, "namespace"),
        "environment": parse_name(environment, "environment"),
        "queue": parse_name(queue, "queue"),
    }
    options = {
        "--event-access": event_access,
        "--worker-access": worker_access,
        "--queue-access": queue_access,
        "--task-access": task_access,
        "--schedule-access": schedule_access,
    }
    access = (
        *_ALWAYS,
        *(permission for option, wanted in options.items() if wanted for permission in GRANTED_BY[option]),
    )
    chosen = list(dict.fromkeys(permissions or access))
    token = Secret.new()

    async def work(tx: Transaction) -> Credential:
        application = await names.application(tx, given["application"], create=create_names)
        namespace = await names.namespace(tx, given["namespace"], create=create_names)
        queue = await names.queue(tx, namespace.id, given["environment"], given["queue"], create=create_names)
        scope = Scope(application_id=application.id, namespace_id=namespace.id, queue_id=queue.id, permissions=chosen)
        return await credentials.create(tx, scope, token)

    return file_of(run(administer(target, work)), token)


def file_of(credential: Credential, token: Secret) -> dict[str, Any]:
    """Return the content of a credentials file. It contains the token."""
    return {
        "application": credential.application,
        "namespace": credential.namespace,
        "environment": credential.environment,
        "queue": credential.queue,
        "queue_id": credential.queue_id,
        "credential_id": credential.credential_id,
        "token": token.reveal(),
        "permissions": credential.permissions,
    }


async def administer(dsn: DSN, work: Callable[[Transaction], Awaitable[T]]) -> T:
    """Run one transaction on Orbit's database, after a check of its schema.

    Raises migrate.UnknownSchema, the exceptions of `work` and the errors of `LanePool.run`.
    """
    async with LanePool(dsn, 1, name="admin") as pool:
        await check_schema(pool)
        while True:
            try:
                return await pool.run_again(work, budget_s=Limits().transaction_s)
            except names.Raced:
                # Another process has created one of the names. Names are never deleted, so this loop always ends.
                continue
