"""What tests of the receiver's programs share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from tests.support.database.servers import ReceiverDSNs, receiver_accounts
from tests.support.receiver.fixtures.commands import Commands, commands
from tests.support.receiver.fixtures.notes_table import lane  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.outbox_application import Application
from tests.support.receiver.fixtures.process import receiver_variables, subscribe

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from pathlib import Path

    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase


@pytest.fixture
async def variables(
    tmp_path: Path, node: Node, credentials: dict[str, Any], receiver: ReceiverDatabase, api: Api
) -> dict[str, str]:
    """What a receiver of a new subscription needs."""
    return receiver_variables(
        tmp_path,
        url=node.base_url,
        credentials=credentials,
        dsn=receiver.dsns.run,
        subscription_id=await subscribe(api),
    )


@pytest.fixture(scope="module")
async def ran() -> AsyncIterator[Commands]:
    """Runs commands of `receiver` that end by themselves."""
    async with commands() as run:
        yield run


@pytest.fixture
def other_dsns(mysql: MySQLServer) -> Iterator[ReceiverDSNs]:
    """A second empty database with a receiver's accounts."""
    database = mysql.create_database("other")
    yield receiver_accounts(mysql, database)
    mysql.drop_database(database)


@pytest.fixture
def application(receiver, platform_dsn, credentials, variables):
    """An application that submits its tasks through the outbox."""
    return Application(receiver, platform_dsn, credentials, variables)
