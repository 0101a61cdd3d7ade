"""An application's Alembic project beside the receiver's tables, with `receiver.metadata` or one of our filters."""

import asyncio

import pytest
from alembic import command
from alembic.config import Config

from receiver import metadata
from receiver.core.setup.install import init
from tests.support.database.admin import sql
from tests.support.platform.embedded_schema import ORBIT_ADMIN, embedded
from tests.support.receiver.fixtures.manual_examples import WITH_METADATA, engine_of

pytestmark = pytest.mark.lowest

WITH_FILTER = """
import receiver
context.configure(connection=connection, target_metadata=Base.metadata, include_name=receiver.include_name_embedded)
"""
FOR_SEPARATE_ORBIT = WITH_FILTER.replace("include_name_embedded", "include_name")

# The platform has a table `tasks` too.
ENV = """
from alembic import context
from sqlalchemy import Column, Integer, Table
from sqlalchemy.orm import declarative_base

Base = declarative_base()
Table("tasks", Base.metadata, Column("id", Integer, primary_key=True))
with context.config.attributes["engine"].begin() as connection:
    exec(context.config.attributes["example"], globals())
    context.run_migrations()
"""


@pytest.fixture
def project(tmp_path, receiver_dsns):
    config = Config(tmp_path / "alembic.ini", attributes={"engine": engine_of(receiver_dsns.admin)})
    command.init(config, str(tmp_path / "migrations"))
    (tmp_path / "migrations/env.py").write_text(ENV)

    def configured(example):
        strict = example.replace("configure(", "configure(compare_type=True, compare_server_default=True, ")
        return Config(tmp_path / "alembic.ini", attributes={**config.attributes, "example": strict})

    return configured


async def autogenerate(config):
    await asyncio.to_thread(command.revision, config, autogenerate=True)
    await asyncio.to_thread(command.upgrade, config, "head")


async def test_init_works_beside_alembic_and_leaves_it_nothing_to_do(project, receiver_dsns):
    await autogenerate(project(WITH_FILTER))
    await init(receiver_dsns.init)
    await asyncio.to_thread(command.check, project(WITH_FILTER))
    await asyncio.to_thread(command.check, project(WITH_METADATA))
    await asyncio.to_thread(command.check, project(FOR_SEPARATE_ORBIT))


@pytest.mark.long
async def test_the_filter_also_hides_an_embedded_orbit(project, receiver_dsns):
    await init(receiver_dsns.init)
    await asyncio.to_thread(embedded, receiver_dsns.admin, *ORBIT_ADMIN, "migrate")
    before = await sql(receiver_dsns.admin, "SHOW TABLES")

    await autogenerate(project(WITH_FILTER))

    assert set(await sql(receiver_dsns.admin, "SHOW TABLES")) == {*before, ("tasks",), ("alembic_version",)}
    await asyncio.to_thread(command.check, project(WITH_FILTER))


@pytest.mark.long
@pytest.mark.parametrize("way", ["create_all", "revision"])
async def test_tables_from_the_metadata_are_those_of_init(ran, way, project, receiver, variables):
    names = [name for row in await receiver.sql("SHOW TABLES") for name in row.values()]
    of_init = [await definition(receiver, name) for name in names]
    await receiver.sql(f"DROP TABLE {', '.join(names)}")
    await receiver.sql("ALTER DATABASE CHARACTER SET latin1")
    if way == "create_all":
        await asyncio.to_thread(metadata.create_all, engine_of(receiver.dsns.admin))
    else:
        await autogenerate(project(WITH_METADATA))
        await asyncio.to_thread(command.check, project(WITH_METADATA))

    assert [await definition(receiver, name) for name in names] == of_init
    answers = await ran("doctor", "migrate --check", variables=variables)
    assert [answer.code for answer in answers] == [0, 0], answers


async def test_a_revision_brings_the_indexes_to_tables_of_an_earlier_release(project, receiver):
    of_init = await receiver.sql("SHOW CREATE TABLE receiver_inbox")
    await receiver.sql("ALTER TABLE receiver_inbox DROP KEY by_task, DROP KEY by_time")
    await autogenerate(project(WITH_METADATA))
    assert await receiver.sql("SHOW CREATE TABLE receiver_inbox") == of_init


async def definition(receiver, name):
    """Return the lines of a table's definition. SQLAlchemy creates its indexes in any order."""
    (shown,) = await receiver.sql(f"SHOW CREATE TABLE {name}")
    lines = [line.rstrip(",") for line in shown["Create Table"].splitlines()]
    return sorted(lines, key=lambda line: line if line.startswith("  KEY") else "")
