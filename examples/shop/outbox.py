"""Send what transactions have left in the outbox.

A row is deleted only after its recipient has accepted it. After a crash in between, it is sent again with the same key.
"""

import asyncio
import logging

import httpx
from sqlalchemy import func, select, text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker

from examples.shop.models import Message
from orbit.sdk import OrbitClient, OrbitError

log = logging.getLogger(__name__)

# With SKIP LOCKED, several instances of the shop share the work.
NEXT = (
    select(Message)
    .where(Message.due_at <= func.utc_timestamp())
    .order_by(Message.due_at)
    .limit(1)
    .with_for_update(skip_locked=True)
)


async def send_next(session: AsyncSession, orbit: OrbitClient, http: httpx.AsyncClient, webhook_url: str) -> bool:
    """Try one message. Return false if none is due."""
    message = await session.scalar(NEXT)
    if message is None:
        return False
    try:
        if message.kind == "task":
            await orbit.submit("shop.charge", message.body, key=message.key, patience_s=5)
        else:
            answer = await http.post(webhook_url, json=message.body, headers={"Idempotency-Key": message.key})
            answer.raise_for_status()
    except (OrbitError, httpx.HTTPError) as error:
        log.warning("%s %s will be sent again: %s", message.kind, message.key, type(error).__name__)
        message.due_at = func.timestampadd(text("SECOND"), 2 ** min(message.failures, 8), func.utc_timestamp())
        message.failures += 1
    else:
        await session.delete(message)
    return True


async def relay(
    sessions: async_sessionmaker[AsyncSession], orbit: OrbitClient, webhook_url: str, stop: asyncio.Event
) -> None:
    """Send messages until `stop` is set."""
    async with httpx.AsyncClient() as http:
        while not stop.is_set():
            try:
                async with sessions.begin() as session:
                    found = await send_next(session, orbit, http, webhook_url)
            except SQLAlchemyError as error:
                log.warning("the outbox is not available: %s", type(error).__name__)
                await asyncio.sleep(2)
            else:
                await asyncio.sleep(0 if found else 0.2)
