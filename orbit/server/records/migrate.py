"""Update Orbit's database to the schema of this version, and refuse to use an incompatible schema.

A migration holds a named lock of MySQL (manual, 14.14 "Locking Functions") on the same connection that runs the DDL. So
two migrations never run at the same time, and the lock is released if the process dies. Each revision is one DDL
statement that can be repeated. So after a failure, just run the migration again.

The comment of `alembic_version` names the oldest revision whose nodes can use the schema: the last release's. So a node
can judge a revision that it has never heard of.

Alembic is only imported for a migration. It would cost every node 10 MiB, and every start of one a tenth of a second.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import hashlib
import re
import time
from collections import Counter
from contextlib import contextmanager, suppress
from functools import cache, partial
from importlib import resources
from typing import TYPE_CHECKING, Final

import pymysql
from sqlalchemy import NullPool, create_engine, inspect, text
from sqlalchemy.exc import DBAPIError

from orbit.error_numbers import DEADLOCK, LOCK_WAIT_TIMEOUT, NO_SUCH_TABLE
from orbit.mysql.checks.collations import EXACT_COLLATIONS, conversion_advice, describe_converted
from orbit.mysql.checks.server import read_version
from orbit.mysql.connection.blocking import CannotConnect, connect
from orbit.mysql.connection.session import COLLATION, READ_VERSION, for_server, is_oceanbase
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import NotCommitted, Stage, classify
from orbit.mysql.explanations import explanation
from orbit.protocol.version import VERSION
from orbit.server.records import baseline, fence
from orbit.server.records.layout import COMPATIBILITY, EMBEDDED, PREFIX, VERSION_TABLE
from orbit.server.records.tables import metadata

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from alembic.config import Config
    from sqlalchemy import Connection

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

LOCK_TIMEOUT_S: Final = 60
"""How long to wait for another migration. Creating an index on a large table can take longer; then this one fails."""
METADATA_LOCK_TIMEOUT_S: Final = 1
"""How long DDL waits for transactions on its table, while it blocks all new ones. MySQL allows nothing shorter."""
ROW_LOCK_TIMEOUT_S: Final = 2
"""A statement that rewrites rows keeps those locked that it has changed so far."""
LOCK_PAUSE_S: Final = 2.0
"""After a wait in vain, the transactions that it has held up get this time."""
LOCK_TRIES: Final = 20
READ_BUDGET_S: Final = 5.0

_LOCK_ERRORS: Final = frozenset({LOCK_WAIT_TIMEOUT, DEADLOCK})
"""A wait has timed out, or would never have ended."""
_MIGRATE: Final = "`manage.py migrate` or `receiver migrate`" if EMBEDDED else "orbit-admin migrate"
_DOCTOR: Final = "for the statements that repair a collation, run: receiver doctor"
_DECLARATION: Final = re.compile(r"Orbit, compatible with ([0-9]{4})")
_REVISION_FILE: Final = re.compile(r"r([0-9]{4})_")
_CURRENT: Final = text(
    "SELECT version_num, (SELECT table_comment FROM information_schema.tables"
    f" WHERE table_schema = DATABASE() AND table_name = '{VERSION_TABLE}') FROM {VERSION_TABLE}"
)
_VISIBLE: Final = text(
    "SELECT table_name FROM information_schema.tables"
    f" WHERE table_schema = DATABASE() AND table_name IN {tuple(metadata.tables)}"
)
_COLLATIONS: Final = text(
    "SELECT table_name, column_name, collation_name FROM information_schema.columns"
    f" WHERE table_schema = DATABASE() AND table_name IN {tuple(metadata.tables)}"
)
_HOLDERS: Final = (
    "SELECT DISTINCT object_schema, processlist_id FROM performance_schema.metadata_locks"
    " JOIN performance_schema.threads ON thread_id = owner_thread_id WHERE object_name = '{}'"
)
_LOCK: Final = text("SELECT GET_LOCK(:name, :seconds)")
_UNLOCK: Final = text("SELECT RELEASE_LOCK(:name)")


class MigrationError(Exception):
    """The migration failed. The message says what to do, and never contains the server's text."""


class UnknownSchema(Exception):
    """The database has the schema of another version or a changed one, or the account cannot see all of it."""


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
    warn: Callable[[str], object] = lambda _: None,
) -> None:
    """Run the missing revisions, up to `revision`. It is always safe to run this again.

    The account needs the privileges CREATE, ALTER, INDEX, and SELECT, INSERT, UPDATE, DELETE on Alembic's table. Raises
    MigrationError if the database cannot be reached or refuses a statement, if another migration holds the lock for
    longer than `lock_timeout_s`, if a transaction keeps a table locked, or if the schema is newer and not compatible.
    `warn` is told when the migration begins to wait for such a transaction.
    """
    target = DSN.parse(dsn, source="DSN") if isinstance(dsn, str) else dsn
    change_schema(target, partial(_upgrade, revision=revision), lock_timeout_s=lock_timeout_s, warn=warn)


def change_schema(
    dsn: DSN,
    change: Callable[[Connection], None],
    *,
    lock_timeout_s: int = LOCK_TIMEOUT_S,
    warn: Callable[[str], object] = lambda _: None,
) -> None:
    """Call `change` with the lock for migrations, and again while a table is in use. Raises MigrationError."""
    from alembic.util import CommandError

    open_connection = partial(
        connect, dsn, autocommit=False, row_lock_s=ROW_LOCK_TIMEOUT_S, metadata_lock_s=METADATA_LOCK_TIMEOUT_S
    )
    engine = create_engine("mysql+pymysql://", creator=open_connection, poolclass=NullPool)
    try:
        with engine.connect() as connection, _locked(connection, dsn, lock_timeout_s):
            _between_transactions(connection, change, warn)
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
    if len(found) == 1 and all(is_compatible(head_revision(), *row) for row in found.items()):
        await _require_all_tables(pool)
        return
    is_newer = max(found, default="") > head_revision()
    advice = "install the version that has migrated it" if is_newer else f"run {_MIGRATE} in this version"
    raise UnknownSchema(
        f"the database has schema revision {', '.join(found) or 'none'}, but version {VERSION} needs {head_revision()};"
        f" {advice}"
    )


async def _require_all_tables(pool: LanePool) -> None:
    """An account with grants on single tables has none on one that a migration has added."""
    visible = await pool.read(lambda tx: tx.fetch(_VISIBLE), budget_s=READ_BUDGET_S)
    if hidden := sorted(metadata.tables.keys() - {name for (name,) in visible}):
        raise UnknownSchema(
            f"the account sees no table {', '.join(hidden)}. Unless a backup is being loaded, GRANT it SELECT, INSERT,"
            " UPDATE and DELETE there"
        )


async def check_collations(pool: LanePool) -> None:
    """Raise UnknownSchema if a table was converted, so that keys such as `a` and `A` can count as one.

    This is for a node's start, and not part of `check_schema`: with that, all running nodes would cease to be ready.
    Raises the errors of orbit.mysql if the database does not answer. Safe to cancel.
    """
    collation = for_server(COLLATION, await pool.read(read_version, budget_s=READ_BUDGET_S))
    columns = await pool.read(lambda tx: tx.fetch(_COLLATIONS), budget_s=READ_BUDGET_S)
    allowed = EXACT_COLLATIONS | {collation}
    # A column that somebody has added may have any collation.
    converted = sorted(
        {table for table, name, has in columns if has not in allowed and name in metadata.tables[table].c}
    )
    if converted:
        # The receiver's tables are probably converted too, and `doctor` has the statements for both.
        advice = _DOCTOR if EMBEDDED else conversion_advice(converted, collation)
        raise UnknownSchema(f"{describe_converted(converted, collation)}; {advice}")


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


def _between_transactions(
    connection: Connection, change: Callable[[Connection], None], warn: Callable[[str], object]
) -> None:
    """Repeat `change` until it gets its locks. One long wait would stop everybody else who uses the table."""
    failures: Counter[str] = Counter()
    while True:
        try:
            return change(connection)
        except DBAPIError as error:
            if _errno(error.orig) not in _LOCK_ERRORS or error.statement is None:
                raise
            statement = error.statement
        connection.rollback()
        tables = inspect(connection).get_table_names()
        table = next((word for word in re.findall(r"\w+", statement) if word in tables), VERSION_TABLE)
        failures[statement] += 1
        if failures[statement] == 1:
            warn(f"waiting for an open transaction that has used the table {table}")
        if failures[statement] >= LOCK_TRIES:
            raise MigrationError(
                f"the table {table} cannot be changed while a transaction that has used it stays open. End that"
                f" transaction, and run this again. An administrator finds it with: {_HOLDERS.format(table)}"
            )
        time.sleep(LOCK_PAUSE_S)


def _upgrade(connection: Connection, revision: str) -> None:
    from alembic.command import upgrade
    from alembic.runtime.migration import MigrationContext

    if EMBEDDED:
        _check_fence(connection)
    context = MigrationContext.configure(connection, opts={"version_table": VERSION_TABLE})
    if context.get_current_revision() is not None:
        if is_compatible(head_revision(), *connection.execute(_CURRENT).one()):
            _declare_compatibility(connection)  # a run may have stopped just before that
            return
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
    _declare_compatibility(connection)


def _declare_compatibility(connection: Connection) -> None:
    found, comment = connection.execute(_CURRENT).one()
    if found == head_revision() and comment != COMPATIBILITY:
        connection.exec_driver_sql(f"ALTER TABLE {VERSION_TABLE} COMMENT '{COMPATIBILITY}'")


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


def _errno(origin: BaseException | None) -> int | None:
    errno = origin.args[0] if origin is not None and origin.args else None
    return errno if isinstance(errno, int) else None


def _describe(origin: BaseException | None) -> str:
    number = _errno(origin)
    return explanation(number, classify(Stage.WORKING, number))
