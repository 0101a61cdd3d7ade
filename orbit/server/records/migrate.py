"""Update Orbit's database to the schema of this version, and refuse to use an incompatible schema.

A migration holds a named lock of MySQL (manual, 14.14 "Locking Functions") on the same connection that runs the DDL. So
two migrations never run at the same time, and the lock is released if the process dies. Each revision is one DDL
statement that can be repeated. So after a failure, just run the migration again.

The comment of `alembic_version` names the oldest revision whose nodes can use the schema. So a node can judge a
revision that it has never heard of.

Alembic is only imported for a migration. It would cost every node 10 MiB, and every start of one a tenth of a second.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import hashlib
import re
import time
from contextlib import contextmanager, suppress
from functools import cache, partial
from importlib import resources
from typing import TYPE_CHECKING, Final

import pymysql
from sqlalchemy import NullPool, create_engine, inspect, text
from sqlalchemy.exc import DBAPIError

from orbit.mysql.connection.blocking import CannotConnect, connect
from orbit.mysql.connection.session import READ_VERSION, is_oceanbase
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import NotCommitted, Stage, classify
from orbit.mysql.explanations import explanation
from orbit.server.records import baseline, fence
from orbit.server.records.layout import EMBEDDED, PREFIX, VERSION_TABLE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from alembic.config import Config
    from sqlalchemy import Connection

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

LOCK_TIMEOUT_S: Final = 60
"""How long to wait for another migration. Creating an index on a large table can take longer; then this one fails."""
METADATA_LOCK_TIMEOUT_S: Final = 30
"""How long DDL waits for transactions on its table. During this time, it blocks all new transactions on the table."""
ROW_LOCK_TIMEOUT_S: Final = 30
READ_BUDGET_S: Final = 5.0

FIRST_COMPATIBLE: Final = "0028"
"""The revisions after this one only add. Nodes from before it need exactly their own revision."""
_OLDEST_USABLE: Final = {"0048": "0043"}
"""For a head revision, the oldest one on which its nodes work, without the newer features; see `unmigrated`."""

TABLE_ACCESS_DENIED: Final = 1142
NO_SUCH_TABLE: Final = 1146

_HARM: Final = "this migration harms running nodes of 0.1.0: they stop being ready, and their tasks can fail"
_MIGRATE: Final = "`manage.py migrate` or `receiver migrate`" if EMBEDDED else "orbit-admin migrate"
_DECLARATION: Final = re.compile(r"Orbit, compatible with ([0-9]{4})")
_REVISION_FILE: Final = re.compile(r"r([0-9]{4})_")
_CURRENT: Final = text(
    "SELECT version_num, (SELECT table_comment FROM information_schema.tables"
    f" WHERE table_schema = DATABASE() AND table_name = '{VERSION_TABLE}') FROM {VERSION_TABLE}"
)
_NODE_CONNECTIONS: Final = (
    "SELECT COUNT(*) FROM information_schema.processlist JOIN performance_schema.{} ON processlist_id = id"
    " WHERE db = DATABASE() AND attr_name = 'program_name' AND attr_value REGEXP '^node-'"
)
_LOCK: Final = text("SELECT GET_LOCK(:name, :seconds)")
_UNLOCK: Final = text("SELECT RELEASE_LOCK(:name)")


class MigrationError(Exception):
    """The migration failed. The message says what to do, and never contains the server's text."""


class UnknownSchema(Exception):
    """The database has the schema of another version."""


@cache
def head_revision() -> str:
    """Return the revision that this version needs. It is the highest number in the names of the revisions' files."""
    files = (resources.files("orbit.server.records") / "migrations/versions").iterdir()
    return max(found[1] for file in files if (found := _REVISION_FILE.match(file.name)))


def is_compatible(needed: str, found: str, comment: str) -> bool:
    """Whether a node of the revision `needed` can use a schema with this revision and comment. No I/O."""
    declared = _DECLARATION.fullmatch(comment)
    return found == needed or (declared is not None and found.isdecimal() and declared[1] <= needed < found)


def migrate(
    dsn: DSN | str,
    *,
    revision: str = "head",
    lock_timeout_s: int = LOCK_TIMEOUT_S,
    force: bool = False,
    warn: Callable[[str], object] = lambda _: None,
) -> None:
    """Run the missing revisions, up to `revision`. It is always safe to run this again.

    The account needs the privileges CREATE, ALTER, INDEX, and SELECT, INSERT, UPDATE, DELETE on Alembic's table. Raises
    MigrationError if the database cannot be reached or refuses a statement, if another migration holds the lock for
    longer than `lock_timeout_s`, or if the schema is newer and not compatible.

    A migration that harms nodes raises MigrationError if it sees one, unless `force` is set. It cannot see every node,
    so otherwise it calls `warn`. Both happen before the first change.
    """
    from alembic.command import upgrade
    from alembic.runtime.migration import MigrationContext

    target = DSN.parse(dsn, source="DSN") if isinstance(dsn, str) else dsn
    with migrating(target, lock_timeout_s) as connection:
        if EMBEDDED:
            _check_fence(connection)
        context = MigrationContext.configure(connection, opts={"version_table": VERSION_TABLE})
        if context.get_current_revision() is not None:
            found, comment = connection.execute(_CURRENT).one()
            if is_compatible(head_revision(), found, comment):
                return
            if found < FIRST_COMPATIBLE and found != revision:
                if not force and _sees_nodes(connection):
                    raise MigrationError(
                        f"a node is connected, and {_HARM}. Nothing was changed. Stop all nodes and run this"
                        " again, or accept the harm with --force"
                    )
                warn(f"{_HARM}; stop any that still run")
        elif EMBEDDED:
            _create_embedded(connection)
        elif inspect(connection).has_table(PREFIX + VERSION_TABLE):
            raise MigrationError(
                "the database has the tables of an embedded Orbit. Nothing was changed. If it is the application's, run"
                " `manage.py migrate` or `receiver migrate`; if it is a copy for a separate Orbit, orbit-admin adopt"
            )
        elif _is_oceanbase(connection):
            _create_baseline(connection)
        config = alembic_config()
        config.attributes["connection"] = connection
        upgrade(config, revision)
        connection.commit()


@contextmanager
def migrating(dsn: DSN, lock_timeout_s: int = LOCK_TIMEOUT_S) -> Iterator[Connection]:
    """Connect, and hold the lock for migrations. The errors of the database become MigrationError."""
    from alembic.util import CommandError

    open_connection = partial(
        connect, dsn, autocommit=False, row_lock_s=ROW_LOCK_TIMEOUT_S, metadata_lock_s=METADATA_LOCK_TIMEOUT_S
    )
    engine = create_engine("mysql+pymysql://", creator=open_connection, poolclass=NullPool)
    try:
        with engine.connect() as connection, _locked(connection, dsn, lock_timeout_s):
            yield connection
    except CommandError:
        # Alembic does not know the recorded revision, so it is from another version.
        raise MigrationError("the database's schema is from another version of the platform") from None
    except (DBAPIError, pymysql.MySQLError) as error:
        origin = error.orig if isinstance(error, DBAPIError) else error
        if isinstance(origin, CannotConnect):
            raise MigrationError(str(origin)) from None
        raise MigrationError(_describe(origin)) from None
    finally:
        engine.dispose()


async def check_schema(pool: LanePool) -> None:
    """Raise UnknownSchema if the database has a schema that is too old, or a newer one that is not compatible.

    Raises the errors of orbit.mysql if the database does not answer. Safe to cancel.
    """

    async def work(tx: Transaction) -> dict[str, str]:
        return {str(revision): str(comment) for revision, comment in await tx.fetch(_CURRENT)}

    try:
        found = await pool.read(work, budget_s=READ_BUDGET_S)
    except NotCommitted as failure:
        if failure.errno != NO_SUCH_TABLE:
            raise
        found = {}
    if len(found) == 1 and _OLDEST_USABLE.get(head_revision(), head_revision()) <= min(found) <= head_revision():
        return
    if len(found) != 1 or not all(is_compatible(head_revision(), *row) for row in found.items()):
        raise UnknownSchema(
            f"the database has schema revision {', '.join(found) or 'none'}, but this version needs {head_revision()};"
            f" run {_MIGRATE} in the same version"
        )


def alembic_config() -> Config:
    """Return Alembic's configuration, with the revisions in this package."""
    from alembic.config import Config

    config = Config()
    folder = str(resources.files("orbit.server.records") / "migrations")
    config.set_main_option("script_location", folder.replace("%", "%%"))  # ConfigParser replaces %(name)s
    config.set_main_option("path_separator", "os")
    return config


def lock_name(dsn: DSN) -> str:
    """Return the lock's name. It contains the database, because all databases of a server share the names of locks."""
    return f"orbit-migrate-{hashlib.sha256((dsn.database or '').encode()).hexdigest()[:32]}"


@contextmanager
def _locked(connection: Connection, dsn: DSN, timeout_s: int) -> Iterator[None]:
    """Hold the lock for migrations of this database. OceanBase would keep it for a minute after the connection."""
    until = time.monotonic() + timeout_s
    while connection.scalar(_LOCK, {"name": lock_name(dsn), "seconds": min(timeout_s, 1)}) != 1:
        if time.monotonic() >= until:  # OceanBase would cut one long wait short, at its limit for the lock of a row
            raise MigrationError("another migration of this database is still running")
    try:
        yield
    finally:
        if not connection.invalidated:
            with suppress(DBAPIError):
                connection.scalar(_UNLOCK, {"name": lock_name(dsn)})


def _is_oceanbase(connection: Connection) -> bool:
    return is_oceanbase(connection.exec_driver_sql(READ_VERSION).scalar_one())


def _check_fence(connection: Connection) -> None:
    """Refuse while a dump is loaded, because many containers migrate at each start. Replace a dropped fence."""
    if fence.is_half_loaded(connection):
        raise MigrationError(fence.LOADING)
    if inspect(connection).has_table(VERSION_TABLE):
        fence.install(connection)


def _create_embedded(connection: Connection) -> None:
    if _is_oceanbase(connection):
        raise MigrationError("an embedded Orbit needs MySQL; with OceanBase, run a separate Orbit")
    if taken := baseline.taken_names(connection):
        raise MigrationError(
            f"Orbit needs the table names {', '.join(taken)}, but the database already has them, without"
            f" {VERSION_TABLE}. Nothing was changed. If they are Orbit's, load the complete backup; if they are your"
            " own, rename them or run a separate Orbit"
        )
    fence.install(connection)
    baseline.create(connection)


def _create_baseline(connection: Connection) -> None:
    """Create the schema from which the revisions go on. The last statement records it, so an interruption is safe."""
    script = (resources.files("orbit.server.records") / "migrations/oceanbase.sql").read_text()
    for statement in script.split(";\n")[:-1]:
        connection.exec_driver_sql(statement)
    connection.commit()


def _sees_nodes(connection: Connection) -> bool:
    """Whether a node is connected to this database. Its sweeper keeps a connection open, even without any load.

    Nodes of other accounts are only visible with PROCESS and with SELECT on performance_schema.
    """
    for table in ("session_connect_attrs", "session_account_connect_attrs"):
        try:
            return bool(connection.scalar(text(_NODE_CONNECTIONS.format(table))))
        except DBAPIError as error:
            if error.orig is None or error.orig.args[0] not in {TABLE_ACCESS_DENIED, NO_SUCH_TABLE}:
                raise
    return False


def _describe(origin: BaseException | None) -> str:
    errno = origin.args[0] if origin is not None and origin.args else None
    number = errno if isinstance(errno, int) else None
    return explanation(number, classify(Stage.WORKING, number))
