"""Read the session variables of a connection that is set up like the application's. All functions block.

MySQL itself thus says what the application's SQL has set, and that SQL never runs on a lane's connection.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.connection.application import ISOLATION, Sample, trial_statements
from orbit.mysql.connection.blocking import connect_with_defaults
from orbit.mysql.errors import means_outage
from orbit.mysql.sampling.frameworks import errno_of_any_driver

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit.mysql.dsn import DSN
    from orbit.mysql.sampling.frameworks import SampleHook

_NO_LIMIT: Final = 2**63 - 1
"""The largest that OceanBase accepts."""


def take_sample(dsn: DSN, hooks: Sequence[SampleHook]) -> Sample | None:
    """Ask the framework's connection, or else one with the DSN's options. Return None if there is neither."""
    for hook in hooks:
        if (sample := hook(dsn)) is not None:
            return sample
    return sample_options(dsn) if dsn.session else None


def sample_options(dsn: DSN) -> Sample:
    """Apply the DSN's options to a new connection, in PyMySQL's order. Raises the driver's errors."""
    options = dsn.session
    with connect_with_defaults(dsn) as connection, connection.cursor() as cursor:
        cursor.execute("SET transaction_isolation = %s", [ISOLATION])  # so that another one is the command's choice
        if options.collation is not None:
            cursor.execute("SET collation_connection = %s", [options.collation])
        if options.sql_mode is not None:
            cursor.execute("SET sql_mode = %s", [options.sql_mode])
        if options.init_command is not None:
            cursor.execute(options.init_command)
            while cursor.nextset():
                pass
        # A mode that equals the server's does not show in the sample.
        has_mode = options.sql_mode is not None or "sql_mode" in (options.init_command or "").lower()
        return read_sample(cursor)._replace(given=frozenset({"sql_mode"} if has_mode else ()))


def read_sample(cursor: Any) -> Sample:
    """Read the variables through a DB-API cursor, and leave them as they were, because a pool may keep its session."""
    # sql_select_limit also cuts the rows of SHOW.
    cursor.execute("SELECT @@SESSION.sql_select_limit LIMIT 1")
    ((limit,),) = cursor.fetchall()
    cursor.execute(f"SET sql_select_limit = {_NO_LIMIT}")
    session = _show_variables(cursor, "SESSION") | {"sql_select_limit": str(limit)}
    server = _show_variables(cursor, "GLOBAL") | {"sql_log_bin": "ON"}  # it has no global value
    cursor.execute(f"SET sql_select_limit = {int(limit)}")
    # SHOW SESSION also lists global variables, of which those with GTIDs change with each commit.
    changed = {name for name, value in session.items() if server.get(name, value) != value}
    sample = Sample(session, frozenset(name for name in changed if not name.startswith("gtid_")))
    return sample._replace(refused=_find_refused(cursor, trial_statements(sample)))


def _find_refused(cursor: Any, trials: Mapping[str, bytes]) -> frozenset[str]:
    """Ask the server which variables it refuses in a transaction, as MySQL does `explicit_defaults_for_timestamp`."""
    if not trials:
        return frozenset()
    refused = set()
    cursor.execute("START TRANSACTION")
    for name, statement in trials.items():
        try:
            cursor.execute(statement.decode())
        except Exception as error:
            if means_outage(errno_of_any_driver(error)):
                raise
            refused.add(name)
    cursor.execute("ROLLBACK")
    return frozenset(refused)


def _show_variables(cursor: Any, scope: str) -> dict[str, str]:
    cursor.execute(f"SHOW {scope} VARIABLES")
    return {_as_text(name): _as_text(value) for name, value in cursor.fetchall()}


def _as_text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)  # as with `use_unicode=False`
