"""A project as `alembic init` makes it, which knows nothing of us, beside our tables."""

import asyncio
import os
import subprocess
import sys
import tomllib

import pytest
from sqlalchemy import create_engine, inspect

from receiver import metadata
from receiver.core.setup.install import init
from tests.support.checkout import ROOT
from tests.support.database.admin import sql
from tests.support.platform.embedded_schema import ORBIT_ADMIN, embedded
from tests.support.receiver.fixtures.manual_examples import engine_of

pytestmark = pytest.mark.lowest

MODELS = """
from sqlalchemy import Column, Integer, MetaData, Table

target_metadata = MetaData()
for name in {names!r}:
    Table(name, target_metadata, Column("id", Integer, primary_key=True))
"""


class Project:
    def __init__(self, folder):
        self.folder = folder
        # The entry points of this checkout, whenever it was last installed.
        groups = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"].get("entry-points", {})
        (installed := folder / "result_inbox-0.dist-info").mkdir()
        (installed / "entry_points.txt").write_text(
            "".join(f"[{group}]\n{name} = {to}\n" for group in groups for name, to in groups[group].items())
        )
        self.python("-m", "alembic", "init", "migrations")
        self.stock_env = (folder / "migrations/env.py").read_text()

    def python(self, *arguments):
        path = os.pathsep.join([str(self.folder), str(ROOT), os.environ.get("PYTHONPATH", "")])
        ended = subprocess.run(
            [sys.executable, "-W", "error", *arguments],
            cwd=self.folder,
            env=os.environ | {"PYTHONPATH": path},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert ended.returncode == 0, ended.stderr
        return ended.stderr

    async def migrate(self, engine, *models, more=""):
        """Generate a revision and apply it. Return the tables that it has added and removed, and Alembic's log."""
        url = engine.url.render_as_string(hide_password=False).replace("%", "%%")
        settings = MODELS.format(names=models) + f"config.set_main_option('sqlalchemy.url', {url!r})\n{more}"
        env = self.stock_env.replace("target_metadata = None", settings)
        (self.folder / "migrations/env.py").write_text(env)
        before = await asyncio.to_thread(tables_of, engine)
        said = await asyncio.to_thread(self.python, "-m", "alembic", "revision", "--autogenerate")
        await asyncio.to_thread(self.python, "-m", "alembic", "upgrade", "head")
        after = await asyncio.to_thread(tables_of, engine)
        return after - before, before - after, said


def tables_of(engine):
    return set(inspect(engine).get_table_names()) - {"alembic_version"}


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@pytest.mark.long
async def test_autogenerate_only_drops_the_applications_tables(project, receiver_dsns):
    await init(receiver_dsns.init)
    await asyncio.to_thread(embedded, receiver_dsns.admin, *ORBIT_ADMIN, "migrate")
    kept, new, gone = {"orbit_paths"}, {"orbit_moons", "tasks"}, {"orbit_notes", "receiver_addresses"}
    for name in kept | gone:
        await sql(receiver_dsns.admin, f"CREATE TABLE {name} (id INT PRIMARY KEY)")

    added, removed, said = await project.migrate(engine_of(receiver_dsns.admin), *kept, *new)

    assert (added, removed) == (new, gone)
    assert said.count("removed table") == len(gone)


@pytest.mark.long
async def test_with_our_metadata_a_revision_creates_a_missing_table(project, receiver_dsns):
    await init(receiver_dsns.init)
    await asyncio.to_thread(embedded, receiver_dsns.admin, *ORBIT_ADMIN, "migrate")
    await sql(receiver_dsns.admin, "DROP TABLE receiver_beat")
    more = "import receiver; target_metadata = [target_metadata, receiver.metadata]"
    assert (await project.migrate(engine_of(receiver_dsns.admin), more=more))[:2] == ({"receiver_beat"}, set())


@pytest.mark.long
async def test_the_applications_table_may_have_one_of_our_names(project, receiver_dsns):
    engine, names = engine_of(receiver_dsns.admin), {"orbit_tasks", "receiver_messages"}
    assert (await project.migrate(engine, *names))[:2] == (names, set())
    assert (await project.migrate(engine))[:2] == (set(), names)


@pytest.mark.long
async def test_a_revision_from_sqlite_drops_no_keys(project, tmp_path):
    """It would later run on MySQL."""
    engine = create_engine(f"sqlite:///{tmp_path}/development.db")
    with engine.begin() as connection:
        columns = ", ".join(metadata.tables["receiver_messages"].columns.keys())
        connection.exec_driver_sql(f"CREATE TABLE receiver_messages ({columns})")
    assert (await project.migrate(engine, "orders"))[:2] == ({"orders"}, set())
    engine.dispose()


def test_importing_alembic_loads_nothing_else_of_ours(project):
    project.python("-c", "import alembic, sys; assert not {'orbit', 'receiver'} & sys.modules.keys()")
