"""Decide which session variables a user's statements get, and build the statements that set them. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from orbit.mysql.connection.session import COLLATION, OCEANBASE_COLLATION, SERVER_ID, SETTINGS
from orbit.mysql.dsn import SERVER_ZONE
from orbit.mysql.literals import literal

UTC_ZONE: Final = "+00:00"
ISOLATION: Final = "READ-COMMITTED"

_STRICT: Final = "STRICT_TRANS_TABLES"
_STRICT_MODES: Final = frozenset({_STRICT, "STRICT_ALL_TABLES"})

_ALWAYS_TAKEN: Final = (
    "sql_mode",
    "time_zone",
    "max_sort_length",
    "cte_max_recursion_depth",
    "div_precision_increment",
    "default_week_format",
    "lc_time_names",
    "block_encryption_mode",
)
"""They change what an expression means. Without a sample, they have the server's values, but for the first two."""

_TAKEN_IF_SET: Final = (
    "auto_increment_increment",
    "auto_increment_offset",
    "explicit_defaults_for_timestamp",
    "foreign_key_checks",
    "group_concat_max_len",
    "lc_messages",
    "max_execution_time",
    "optimizer_search_depth",
    "optimizer_switch",
    "sort_buffer_size",
    "sql_auto_is_null",
    "sql_notes",
    "sql_safe_updates",
    "sql_select_limit",
    "windowing_use_high_precision",
)
"""They keep our values, unless the application differs from the server.

Any account can set the variables of both lists, and none decides whether a transaction is whole.
"""

TAKEN_OVER: Final = (*_ALWAYS_TAKEN, *_TAKEN_IF_SET, "collation_connection")
"""All variables that a user's statements can get from the application."""

_WITHOUT_EFFECT: Final = frozenset(
    {
        # A user's statements are in an open transaction, and have no DDL.
        *("autocommit", "default_storage_engine", "default_tmp_storage_engine", "innodb_strict_mode"),
        # They come from the database or the account, and not from a choice of the application.
        *("character_set_database", "collation_database", "max_user_connections"),
        # They go with collation_connection.
        *("character_set_client", "character_set_connection", "character_set_results"),
        # A wait that ends sooner only repeats the transaction.
        *("innodb_lock_wait_timeout", "lock_wait_timeout"),
        *("wait_timeout", "interactive_timeout", "net_read_timeout", "net_write_timeout"),
        # Older names, which OceanBase still has.
        *("tx_isolation", "tx_read_only"),
        # On OceanBase, even a new session differs from the server in this.
        "ob_plan_cache_percentage",
    }
)
"""They are not taken over, and need no warning."""

_OURS: Final = {setting.name: setting.value for setting in SETTINGS} | {
    "collation_connection": f"IF(INSTR(VERSION(), 'OceanBase'), '{OCEANBASE_COLLATION}', '{COLLATION}')"
}

READ_SERVER: Final = (
    f"SELECT @@GLOBAL.sql_mode, @@SESSION.max_allowed_packet, DATABASE(), VERSION(), {SERVER_ID},"
    f" CONCAT_WS(' ', {', '.join(f'@@GLOBAL.{name}' for name in _ALWAYS_TAKEN)})"
)


class Server(NamedTuple):
    """The row of `READ_SERVER`. `defaults` changes with the global values that a sample may have inherited."""

    sql_mode: str
    max_allowed_packet: int
    database: str | None
    version: str
    server_id: str
    defaults: str


class Sample(NamedTuple):
    """The variables of a connection of the application, and the names of those that differ from the server's.

    The server does not accept the values of those in `refused` inside a transaction, where we switch the settings.
    The application is known to have the values of those in `given`, even if they equal the server's. `source` is
    a framework's name for the connection to our database that the sample stands for.
    """

    variables: Mapping[str, str]
    changed: frozenset[str]
    refused: frozenset[str] = frozenset()
    given: frozenset[str] = frozenset()
    source: str | None = None


class Application(NamedTuple):
    """The session in which a user's statements run on our connection.

    `set_statement` changes our session into it, and `set_back` undoes that. `left_out` has the settings of the
    application that it lacks, as `name=value`. `is_zone_assumed` says that it is in UTC only because nothing has named
    a zone. `source` is that of the sample.
    """

    sql_mode: str
    time_zone: str
    max_allowed_packet: int
    database: str | None
    version: str
    server_id: str
    set_statement: bytes
    set_back: bytes
    left_out: tuple[str, ...]
    is_zone_assumed: bool
    source: str | None

    @property
    def doubles_quotes(self) -> bool:
        """Whether a backslash is an ordinary character in strings."""
        return "NO_BACKSLASH_ESCAPES" in self.sql_mode


def choose_session(server: Server, sample: Sample | None, dsn_zone: str | None) -> Application:
    """Return the session for a user's statements. The zone of the DSN goes before that of the sample."""
    values = {"sql_mode": server.sql_mode} | ({} if sample is None else _taken_from(sample))
    given = frozenset() if sample is None else sample.given | sample.changed
    if "sql_mode" not in given:
        # The application may be strict in a way that we cannot see. A refused value can be repaired, but no cut one.
        values["sql_mode"] = _as_strict(values["sql_mode"])
    is_zone_assumed = dsn_zone is None and "time_zone" not in given
    if is_zone_assumed:
        values["time_zone"] = UTC_ZONE
    elif dsn_zone is not None and dsn_zone != SERVER_ZONE:
        values["time_zone"] = dsn_zone
    assignments = dict.fromkeys(_ALWAYS_TAKEN, "DEFAULT") | {name: _as_sql(value) for name, value in values.items()}
    return Application(
        sql_mode=values["sql_mode"],
        time_zone=values.get("time_zone", SERVER_ZONE),
        max_allowed_packet=server.max_allowed_packet,
        database=server.database,
        version=server.version,
        server_id=server.server_id,
        # The character set comes first, because it also chooses its default collation, as a driver's SET NAMES does.
        set_statement=_set({"character_set_connection": "'utf8mb4'"} | assignments),
        set_back=_set({name: _OURS.get(name, "DEFAULT") for name in ("collation_connection", *assignments)}),
        left_out=() if sample is None else _left_out(sample, values),
        is_zone_assumed=is_zone_assumed,
        source=None if sample is None else sample.source,
    )


def _as_strict(sql_mode: str) -> str:
    modes = sql_mode.split(",") if sql_mode else []
    return ",".join([*modes, _STRICT]) if _STRICT_MODES.isdisjoint(modes) else sql_mode


def _taken_from(sample: Sample) -> dict[str, str]:
    names = [*_ALWAYS_TAKEN, *(name for name in _TAKEN_IF_SET if name in sample.changed)]
    # Statements are sent as utf8mb4. With another character set, MySQL would turn what that lacks into question marks.
    if sample.variables["collation_connection"].startswith("utf8mb4_"):
        names.append("collation_connection")
    return {name: sample.variables[name] for name in names if name not in sample.refused}


def trial_statements(sample: Sample) -> dict[str, bytes]:
    """Return a statement for each changed variable that would be taken over. It sets the value that the sample has."""
    return {name: _set({name: _as_sql(value)}) for name, value in _taken_from(sample).items() if name in sample.changed}


def _left_out(sample: Sample, taken: Mapping[str, str]) -> tuple[str, ...]:
    in_effect = {"transaction_isolation": ISOLATION, **taken}
    wanted = (sample.changed - _WITHOUT_EFFECT) | {"transaction_isolation", "collation_connection"}
    return tuple(
        f"{name}={sample.variables[name]}" for name in sorted(wanted) if in_effect.get(name) != sample.variables[name]
    )


def _as_sql(value: str) -> str:
    return value if value.isdecimal() else literal(value)  # a numeric variable refuses a quoted number


def _set(assignments: Mapping[str, str]) -> bytes:
    return ("SET " + ", ".join(f"SESSION {name} = {value}" for name, value in assignments.items())).encode()
