"""Carry out an operation once for each operation key, even if the client repeats its request.

The first statement of the transaction inserts a receipt. Its primary key is the namespace, the application, the kind of
operation and the caller's key. If the receipt already exists (error 1062), the INSERT has waited for the transaction
that wrote it, without holding other locks. The operation then rolls back, reads the committed receipt and compares the
digests. Receipts are kept as long as their task, and `services.kept_keys` takes over from there.

Operations that are committed in a batch first look for their receipts (`find`), because an existing one would fail the
whole batch. If another session is writing one of the receipts at this moment, each operation of the batch runs again
alone.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DuplicateKey
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.server.records import operations as sql

if TYPE_CHECKING:
    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

_TRIES: Final = 3


class Seen(Exception):
    """The receipt already exists. `receipt` is its digest and resource; None: read them after this transaction."""

    def __init__(self, receipt: tuple[str, str] | None = None) -> None:
        super().__init__()
        self.receipt = receipt


class Conflict(ApiError):
    """The operation key already has a resource, with other content."""

    def __init__(self, key: str, resource_id: str) -> None:
        # A key is no secret, and has only visible ASCII characters.
        super().__init__(ErrorCode.IDEMPOTENCY_CONFLICT, f"the operation key {key} was already used with other content")
        self.resource_id = resource_id


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """An operation. If it is new, its receipt gets `resource_id`.

    `earlier_sha256` are the digests that earlier releases stored for the same request.
    """

    caller: Caller
    kind: str
    key: str
    content_sha256: str
    resource_id: str
    earlier_sha256: frozenset[str] = frozenset()

    @property
    def identity(self) -> dict[str, str]:
        """The receipt's primary key."""
        return {
            "namespace_id": self.caller.namespace_id,
            "application_id": self.caller.application_id,
            "kind": self.kind,
            "operation_key": self.key,
        }


@dataclass(frozen=True, slots=True)
class KeyedResource:
    """The resource of the operation key, and whether this call created it."""

    resource_id: str
    created: bool


async def once(
    platform: Platform, operation: Operation, work: Callable[[Transaction], Awaitable[None]]
) -> KeyedResource:
    """Run `work` in the transaction that writes the receipt, or return the existing receipt.

    `work` may run several times, for example after a deadlock, but is committed at most once. Raises ApiError
    IDEMPOTENCY_CONFLICT if the key was used with other content, the exceptions of `work`, and the errors of
    `LanePool.run`. After CommitUnconfirmed or a cancellation, repeat the call with the same key to find out the
    outcome.
    """

    async def write(tx: Transaction) -> None:
        statement, _ = receipts([operation])
        try:
            await tx.execute(statement, report_duplicate=True)
        except DuplicateKey:
            raise Seen from None
        await work(tx)

    return await settle(platform, operation, lambda: platform.write(write))


async def known(tx: Transaction, operation: Operation) -> bool:
    """Return whether the operation was already done, without waiting for one that is in progress."""
    return await tx.fetch_one(sql.RECEIPT, operation.identity) is not None


async def repeated(tx: Transaction, operation: Operation) -> str | None:
    """Return the resource of the operation if it was already done with the same content."""
    receipt = await tx.fetch_one(sql.RECEIPT, operation.identity)
    return str(receipt[1]) if receipt is not None and receipt[0] == operation.content_sha256 else None


async def find(tx: Transaction, asked: Sequence[Operation]) -> list[Seen | None]:
    """Find the operations of a batch that were already done. Return Seen for each of them, and None for the others.

    All of them must have the same namespace, application and kind. For a single operation, this does nothing, because
    the INSERT finds its receipt.
    """
    if len(asked) == 1:
        return [None]
    found = await tx.fetch(sql.KNOWN, _scope_and_keys(asked))
    known = {key: Seen((digest, resource_id)) for key, digest, resource_id in found}
    return [known.get(operation.key) for operation in asked]


async def withdraw(tx: Transaction, operations: Sequence[Operation]) -> None:
    """Delete receipts that this transaction has written. The operations must have one scope, as for `find`."""
    await tx.execute(sql.REMOVE, _scope_and_keys(operations))


def _scope_and_keys(operations: Sequence[Operation]) -> dict[str, str | list[str]]:
    scope = {name: value for name, value in operations[0].identity.items() if name != "operation_key"}
    return {**scope, "keys": sorted(operation.key for operation in operations)}


def receipts(new: Sequence[Operation]) -> BoundStatement:
    """Return the statement that writes the receipts, in the order of their keys. It must be the first of its
    transaction.

    A duplicate key means that one of them already exists.
    """
    rows = [
        {**operation.identity, "content_sha256": operation.content_sha256, "resource_id": operation.resource_id}
        for operation in sorted(new, key=lambda operation: operation.key)
    ]
    return sql.INSERT.of(rows), {}


def same_content(operation: Operation, receipt: tuple[str, str]) -> str:
    """Return the resource of an existing receipt. Raises ApiError IDEMPOTENCY_CONFLICT if its content is different."""
    digest, resource_id = receipt
    if digest != operation.content_sha256 and digest not in operation.earlier_sha256:
        raise Conflict(operation.key, resource_id)
    return resource_id


async def settle(platform: Platform, operation: Operation, first: Callable[[], Awaitable[object]]) -> KeyedResource:
    """Call `first`, which raises Seen if the receipt already exists. In this case, read the receipt.

    Raises the same errors as `once`.
    """

    async def look(tx: Transaction) -> tuple[str, str] | None:
        return await tx.fetch_one(sql.RECEIPT, operation.identity)

    for _ in range(_TRIES):
        try:
            await first()
        except Seen as seen:
            found = seen.receipt or await platform.read(look)
        else:
            return KeyedResource(operation.resource_id, created=True)
        if found is None:
            # This only happens if an operator deleted the receipt between the two statements.
            continue
        return KeyedResource(same_content(operation, found), created=False)
    raise ApiError(ErrorCode.UNAVAILABLE, "the operation's receipt was deleted meanwhile; try again with the same key")
