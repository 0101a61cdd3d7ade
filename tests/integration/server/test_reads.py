"""Reads of many callers share statements, and still see everything that was committed before they asked."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from sqlalchemy import literal_column, select

from orbit.protocol.errors import ApiError
from orbit.protocol.json.values import new_id
from orbit.server.services import access
from tests.support.platform.nodes import fresh_credentials
from tests.support.platform.rows import rows

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from tests.support.platform.nodes import Node


async def test_callers_at_the_same_time_share_statements_and_get_their_own_answers(node: Node) -> None:
    asked: list[int] = []

    async def doubled(tx: Transaction, numbers: Sequence[int]) -> list[int]:
        asked.append(len(numbers))
        for _ in numbers:
            await tx.fetch(select(literal_column("1")))
        return [2 * number for number in numbers]

    answers = await asyncio.gather(*(node.platform.reads.run(doubled, number) for number in range(100)))

    assert answers == [2 * number for number in range(100)]
    assert sorted(asked) == [1, 35, 64]  # the first batch can still wait for its connection when the second has one


async def test_a_token_revoked_while_others_are_looked_up_is_refused_from_then_on(
    node: Node, platform_dsn: DSN
) -> None:
    good, revoked = [await fresh_credentials(platform_dsn) for _ in range(2)]
    ended = asyncio.Event()

    async def look(token: str) -> bool:
        try:
            return (await access.authenticate(node.platform.reads, token)).queue_id != ""
        except ApiError:
            return False

    async def keep_looking() -> int:
        count = 0
        while not ended.is_set():
            assert all(await asyncio.gather(*(look(good["token"]) for _ in range(5))))
            count += 1
        return count

    others = asyncio.create_task(keep_looking())
    assert await look(revoked["token"])
    for _ in range(20):
        await rows(
            node, "UPDATE credentials SET revoked_at = UTC_TIMESTAMP(6) WHERE queue_id = :id", id=revoked["queue_id"]
        )
        assert not await look(revoked["token"])
        await rows(node, "UPDATE credentials SET revoked_at = NULL WHERE queue_id = :id", id=revoked["queue_id"])
        assert await look(revoked["token"])
    ended.set()
    assert await others > 0
    assert not await look(new_id())
