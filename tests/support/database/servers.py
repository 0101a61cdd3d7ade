"""Databases for tests, for the shared server and for servers of a single test."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from orbit.sandbox import RECEIVER_INIT_PRIVILEGES, RECEIVER_RUN_PRIVILEGES

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from contextlib import AbstractContextManager

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import Database, MySQLServer

T = TypeVar("T")

WITHOUT_DOCKER = {"DOCKER_HOST": "unix:///nonexistent/docker.sock"}
"""Environment variables that make the sandbox start MySQL as a process of this machine."""


class ReceiverDSNs(NamedTuple):
    """Three accounts of one receiver database."""

    init: DSN
    """CREATE alone."""
    run: DSN
    """SELECT, INSERT, UPDATE."""
    admin: DSN
    """All permissions, to check the tables."""


def receiver_accounts(server: MySQLServer, database: Database) -> ReceiverDSNs:
    """Make the receiver's two accounts in a database of this server."""
    return ReceiverDSNs(
        init=server.create_account(database, RECEIVER_INIT_PRIVILEGES),
        run=server.create_account(database, RECEIVER_RUN_PRIVILEGES),
        admin=database.admin,
    )


async def new_receiver(server: MySQLServer) -> ReceiverDSNs:
    """Make an empty receiver database with its accounts. They end with the server."""
    return await asyncio.to_thread(lambda: receiver_accounts(server, server.create_database("receiver")))


@asynccontextmanager
async def in_thread(context: AbstractContextManager[T]) -> AsyncIterator[T]:
    """Enter and leave a context that blocks, without stopping the event loop."""
    value = await asyncio.to_thread(context.__enter__)
    try:
        yield value
    finally:
        await asyncio.to_thread(context.__exit__, None, None, None)
