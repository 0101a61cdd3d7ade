"""Authenticate callers, and check what they can access.

A credential belongs to one application in one namespace, and to one queue. Resources of other applications or
namespaces look as if they did not exist (NOT_FOUND). Another queue of the same namespace is refused with
PERMISSION_DENIED.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http.permissions import Permission, with_option
from orbit.protocol.json.values import Secret
from orbit.server.records import audit, credentials, queues
from orbit.server.services import embedded
from orbit.server.services.caller import Caller

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.reads import BatchedReads


_SUCCESSORS_MAX: Final = 16


async def succeeds(tx: Transaction, credential_id: str, earlier_id: str) -> bool:
    """Whether a credential has replaced an earlier one, directly or after others. It was made with `rotate` then."""
    for _ in range(_SUCCESSORS_MAX):
        row = await tx.fetch_one(audit.CREATION, {"credential_id": credential_id})
        replaced = None if row is None else json.loads(row[0]).get("replaces")
        if replaced is None:
            return False
        if replaced == earlier_id:
            return True
        credential_id = replaced
    return False


async def authenticate(reads: BatchedReads, token: str, parent_token: Secret | None = None) -> Caller:
    """Find the credential of a token by its digest. Raises ApiError UNAUTHENTICATED. Safe to cancel."""
    try:
        digest = Secret.parse(token, "token").digest()
    except InvalidValue:
        raise unauthenticated() from None
    is_parent = parent_token is not None and parent_token.matches(digest)
    caller = await reads.run(_callers, embedded.DIGEST if is_parent else digest)
    if caller is None:
        raise unauthenticated()
    # The parent also has the permissions that were added after its credential was made.
    return replace(caller, permissions=frozenset(Permission)) if is_parent else caller


async def _callers(tx: Transaction, digests: Sequence[str]) -> list[Caller | None]:
    found = {
        digest: Caller(credential_id, application_id, namespace_id, queue_id, frozenset(permissions.split(" ")))
        for digest, credential_id, application_id, namespace_id, queue_id, permissions in await tx.fetch(
            credentials.BY_TOKEN, {"digests": digests}
        )
    }
    return [found.get(digest) for digest in digests]


def unauthenticated() -> ApiError:
    """Return the error for a missing, invalid, unknown or revoked token. It is always the same."""
    return ApiError(ErrorCode.UNAUTHENTICATED, "a valid bearer token is required")


def require(caller: Caller, permission: Permission) -> None:
    """Raise ApiError PERMISSION_DENIED unless the credential has the permission."""
    if permission.value not in caller.permissions:
        reason = f"the credential does not have the permission {with_option(permission)}"
        raise ApiError(ErrorCode.PERMISSION_DENIED, reason)


def reach(caller: Caller, *, namespace_id: str, application_id: str, queue_id: str, what: str) -> None:
    """Raise ApiError if the caller cannot access a resource with this owner. `what` is the kind of resource."""
    if (namespace_id, application_id) != (caller.namespace_id, caller.application_id):
        raise not_found(what)
    if queue_id != caller.queue_id:
        raise wrong_queue()


def not_found(what: str) -> ApiError:
    """Return the error for a resource that does not exist or belongs to others. It is always the same."""
    return ApiError(ErrorCode.NOT_FOUND, f"there is no such {what}")


def wrong_queue() -> ApiError:
    """Return the error for another queue in the caller's namespace."""
    return ApiError(ErrorCode.PERMISSION_DENIED, "the credential is for another queue")


async def check_queue(platform: Platform, caller: Caller, queue_id: str) -> None:
    """Raise ApiError if the caller cannot use this queue: NOT_FOUND in another namespace, else PERMISSION_DENIED."""
    if queue_id == caller.queue_id:
        return
    names = {"queue_id": queue_id, "namespace_id": caller.namespace_id}
    if await platform.read(lambda tx: tx.fetch_one(queues.EXISTS, names)):
        raise wrong_queue()
    raise not_found("queue")
