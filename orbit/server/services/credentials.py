"""Create, list, rotate and revoke credentials. The database only has the digests of their tokens.

A credential can be revoked now or at a later time. Until then it is valid. From then on, HTTP requests are refused, and
its WebSockets end within `Limits.credential_check_s`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from msgspec import UNSET, Struct, UnsetType

from orbit.protocol.json.values import format_time, new_id
from orbit.server.records import credentials as sql
from orbit.server.services import audit
from orbit.server.services.responses import named, shown

if TYPE_CHECKING:
    from datetime import datetime, timedelta

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.json import strict
    from orbit.protocol.json.values import Secret


class UnknownCredential(Exception):
    """There is no credential with this id."""


class AlreadyRevoked(Exception):
    """The credential was revoked, so it cannot be replaced."""


class Credential(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A credential without its token.

    After a rotation, it can have an end in the future, in `valid_until`. Later, the same time is in `revoked_at`.
    """

    credential_id: str
    application: str
    namespace: str
    environment: str
    queue: str
    created_at: str
    valid_until: str | UnsetType = UNSET
    revoked_at: str | UnsetType = UNSET
    permissions: list[str]
    queue_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """What a credential gives access to."""

    application_id: str
    namespace_id: str
    queue_id: str
    permissions: Sequence[str]


async def create(tx: Transaction, scope: Scope, token: Secret) -> Credential:
    """Create a credential."""
    return await _create(tx, scope, token, {})


async def list_credentials(tx: Transaction, *, revoked: bool) -> list[Credential]:
    """List the valid credentials, the oldest first. With `revoked`, list the others too."""
    rows = await tx.fetch_whole(sql.ALL if revoked else sql.ALL_VALID)
    return [_shown(row) for row in sorted(rows, key=lambda row: (row[7], row[0]))]


async def revoke(tx: Transaction, credential_id: str) -> None:
    """Revoke a credential now. Safe to repeat. Raises UnknownCredential."""
    now, revoked_at, scope = await _lock(tx, credential_id)
    if revoked_at is None or revoked_at > now:
        await _revoke(tx, credential_id, scope, now)


async def rotate(tx: Transaction, credential_id: str, token: Secret, *, keep: timedelta | None) -> Credential:
    """Create a credential with the same access.

    The old one stays valid for `keep`, or until it is revoked. Raises UnknownCredential and AlreadyRevoked.
    """
    now, revoked_at, scope = await _lock(tx, credential_id)
    if revoked_at is not None and revoked_at <= now:
        raise AlreadyRevoked(
            f"the credential {credential_id} was revoked at {format_time(revoked_at)}, so it cannot be replaced;"
            " create a new one with `orbit-admin credentials create`"
        )
    if keep is not None and (revoked_at is None or revoked_at > now + keep):
        await _revoke(tx, credential_id, scope, now + keep)
    return await _create(tx, scope, token, {"replaces": credential_id})


async def _create(tx: Transaction, scope: Scope, token: Secret, details: dict[str, strict.Value]) -> Credential:
    credential_id = new_id()
    permissions = " ".join(scope.permissions)
    await tx.execute(
        sql.INSERT,
        {
            "credential_id": credential_id,
            "application_id": scope.application_id,
            "namespace_id": scope.namespace_id,
            "queue_id": scope.queue_id,
            "token_sha256": token.digest(),
            "permissions": permissions,
        },
    )
    await _note(tx, "credential.create", credential_id, scope, {"permissions": permissions, **details})
    row = await tx.fetch_one(sql.ONE, {"credential_id": credential_id})
    assert row is not None
    return _shown(row)


async def _lock(tx: Transaction, credential_id: str) -> tuple[datetime, datetime | None, Scope]:
    row = await tx.fetch_one(sql.LOCK, {"credential_id": credential_id})
    if row is None:
        raise UnknownCredential(f"there is no credential {credential_id}")
    now, revoked_at, application_id, namespace_id, queue_id, permissions = row
    scope = Scope(
        application_id=application_id,
        namespace_id=namespace_id,
        queue_id=queue_id,
        permissions=permissions.split(" "),
    )
    return now, revoked_at, scope


async def _revoke(tx: Transaction, credential_id: str, scope: Scope, at: datetime) -> None:
    await tx.execute(sql.REVOKE, {"the_credential_id": credential_id, "revoked_at": at})
    await _note(tx, "credential.revoke", credential_id, scope, {"revoked_at": format_time(at)})


async def _note(
    tx: Transaction, action: str, credential_id: str, scope: Scope, details: dict[str, strict.Value]
) -> None:
    await audit.note_admin(tx, action, credential_id, details, namespace_id=scope.namespace_id, queue_id=scope.queue_id)


def _shown(values: tuple[Any, ...]) -> Credential:
    (row,) = named(sql.COLUMNS, [values])
    end = row["revoked_at"]
    ends = {"valid_until": end, "revoked_at": None} if end and end > row["now"] else {"valid_until": None}
    return shown(Credential, row | ends, permissions=row["permissions"].split(" "))
