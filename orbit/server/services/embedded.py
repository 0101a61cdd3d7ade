"""The one queue and the one credential of an embedded Orbit.

The credential has no token. Each node gets a token from its parent, keeps it in memory, and lets it stand for this
credential. So no token is in a backup, and none is left behind by a worker that was killed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.protocol.http.permissions import Permission
from orbit.protocol.json.values import new_id
from orbit.server.records import credentials
from orbit.server.services import names

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

NAME: Final = "embedded"
"""The name of the application, the namespace, the environment and the queue."""
DIGEST: Final = "0" * 64
"""What the credential has instead of a token's digest. Nobody can find a token with this digest."""


class NotInstalled(Exception):
    """The tables exist, but the migration that has created them was interrupted."""

    def __init__(self) -> None:
        super().__init__("the embedded Orbit has no queue; run: receiver init --embedded")


async def queue_id(tx: Transaction) -> str:
    """Return the id of the queue. Raises NotInstalled."""
    if (found := await _find(tx)) is None:
        raise NotInstalled
    return found


async def install(tx: Transaction) -> str:
    """Create the queue and the credential unless they exist, and return the queue's id. Raises names.Raced."""
    if (found := await _find(tx)) is not None:
        return found
    application = await names.application(tx, NAME, create=True)
    namespace = await names.namespace(tx, NAME, create=True)
    queue = await names.queue(tx, namespace.id, NAME, NAME, create=True)
    # The names commit with the credential. So if they were there, another migration has just committed both.
    if await _find(tx) is None:
        await tx.execute(
            credentials.INSERT,
            {
                "credential_id": new_id(),
                "application_id": application.id,
                "namespace_id": namespace.id,
                "queue_id": queue.id,
                "token_sha256": DIGEST,
                "permissions": " ".join(Permission),
            },
        )
    return queue.id


async def _find(tx: Transaction) -> str | None:
    row = await tx.fetch_one(credentials.BY_TOKEN, {"digests": [DIGEST]})
    if row is None:
        return None
    *_, found, _permissions = row
    return str(found)
