"""The session variables that every connection sets before its first statement, with the reason for each.

A session begins with the server's global values, which may have been changed for other programs. This list has all
variables that can change the meaning, the result or the end of a statement. It does not have variables that only affect
speed, memory and logs, or that an ordinary account cannot set. If one of the latter could do harm, `checks` refuses the
server. A test compares the list with all session variables of the server, so that new ones are noticed.

There is only one SET statement, so this costs one round trip for each new connection.
"""

from __future__ import annotations

from typing import Final, NamedTuple

SQL_MODE: Final = (
    "ONLY_FULL_GROUP_BY,STRICT_TRANS_TABLES,NO_ZERO_IN_DATE,NO_ZERO_DATE,ERROR_FOR_DIVISION_BY_ZERO,"
    "NO_ENGINE_SUBSTITUTION,NO_BACKSLASH_ESCAPES"
)
"""The strict default of MySQL 8.4, plus NO_BACKSLASH_ESCAPES. With this mode, the event loop needs 0.7 ms instead of
28 ms to write an event of 512 KiB into a statement."""

COLLATION: Final = "utf8mb4_0900_bin"
OCEANBASE_COLLATION: Final = "utf8mb4_bin"
"""It ignores spaces at the end. The receiver's ids and names have none."""

READ_VERSION: Final = "SELECT VERSION()"


def hides_product(greeting: str) -> bool:
    """Return whether the version in a server's greeting may be OceanBase's, which only `READ_VERSION` reveals."""
    return greeting.startswith("5.")


def is_oceanbase(version: str) -> bool:
    """Return whether this is OceanBase's answer to `READ_VERSION`."""
    return "OceanBase" in version


def for_server(sql: str, version: str) -> str:
    """Return a fixed text of ours with the collation that this server has."""
    return sql.replace(COLLATION, OCEANBASE_COLLATION) if is_oceanbase(version) else sql


class Setting(NamedTuple):
    """One session variable: its name, its value as SQL, and the effect of other values."""

    name: str
    value: str
    why: str


SETTINGS: Final = (
    Setting("autocommit", "0", "1 commits each statement by itself"),
    Setting("completion_type", "'NO_CHAIN'", "CHAIN opens a transaction after COMMIT, RELEASE ends the connection"),
    Setting("transaction_isolation", "'READ-COMMITTED'", "another level sees old rows and locks gaps"),
    Setting("transaction_read_only", "0", "1 refuses every change"),
    Setting("sql_mode", f"'{SQL_MODE}'", "other modes change what quotes and operators mean, and cut values silently"),
    Setting("unique_checks", "1", "0 lets InnoDB take a second row under a unique key other than the primary one"),
    Setting("foreign_key_checks", "1", "0 breaks the foreign keys that others may have on their own tables to these"),
    Setting("sql_select_limit", "18446744073709551615", "a lower one silently removes rows of a result"),
    Setting("max_execution_time", "0", "other values end queries; the client has its own deadlines"),
    Setting("sql_big_selects", "1", "0 refuses queries that max_join_size finds too large"),
    Setting("sql_safe_updates", "0", "1 refuses changes that use no key"),
    Setting("sql_auto_is_null", "0", "1 makes IS NULL find the row inserted last"),
    Setting("character_set_client", "'utf8mb4'", "a server can ignore the value from the login"),
    Setting("character_set_results", "'utf8mb4'", "the same, for results"),
    Setting("collation_connection", f"'{COLLATION}'", "compares literals with each other; columns have their own"),
    Setting("time_zone", "'+00:00'", "otherwise, NOW() and converted times are local"),
    Setting("max_sort_length", "1024", "ORDER BY only compares this many bytes of a text; the minimum is 4"),
    Setting("group_concat_max_len", "8388608", "cuts GROUP_CONCAT without an error"),
    Setting("cte_max_recursion_depth", "1000", "ends recursive queries"),
    Setting("div_precision_increment", "4", "digits of a quotient"),
    Setting("windowing_use_high_precision", "1", "0 loses digits in window functions"),
    Setting("default_week_format", "0", "what WEEK() counts from"),
    Setting("lc_time_names", "'en_US'", "the language of DATE_FORMAT()"),
    Setting("block_encryption_mode", "'aes-256-cbc'", "what AES_ENCRYPT() does"),
    Setting(
        "default_storage_engine", "'InnoDB'", "for tables without an engine in their definition, such as Alembic's"
    ),
    Setting(
        "group_replication_consistency",
        # Before MySQL 8.4, EVENTUAL was the default. If the administrator has chosen a stronger level, keep that.
        "IF(@@SESSION.group_replication_consistency = 'EVENTUAL', 'BEFORE_ON_PRIMARY_FAILOVER',"
        " @@SESSION.group_replication_consistency)",
        "with EVENTUAL, a new primary can answer before it has all transactions that the old one confirmed",
    ),
)
"""The settings of all connections."""

READING: Final = (
    Setting("autocommit", "1", "0 opens a transaction that must be ended after each SELECT"),
    Setting("transaction_read_only", "1", "with 0, a write by mistake would be committed at once"),
)
"""The different settings of a connection that only reads."""

SERVER_ID: Final = "CONCAT_WS('/', @@server_uuid, @@port)"
"""With the port, because servers that were copied from one data directory share their UUID. Each server of
an OceanBase cluster has its own, so another value does not prove that a connection leads to other data."""

_NOT_IN_OCEANBASE: Final = frozenset({"windowing_use_high_precision", "group_replication_consistency"})


def row_lock_timeout(seconds: int, *, oceanbase: bool) -> Setting:
    if oceanbase:
        return Setting("ob_trx_lock_timeout", str(seconds * 10**6), "innodb_lock_wait_timeout has no effect")
    return Setting("innodb_lock_wait_timeout", str(seconds), "the default of 50 s is longer than the client waits")


def settings(*, idle_s: int, row_lock_s: int, metadata_lock_s: int) -> tuple[Setting, ...]:
    """Return the complete list, with three waiting times in whole seconds.

    If a client disappears without closing its connection, the server releases its locks after these times: between two
    statements or during one (`idle_s`), or while a statement waits for a lock.
    """
    return (
        *SETTINGS,
        Setting("wait_timeout", str(idle_s), "the default of 8 hours keeps the locks of a client that has disappeared"),
        Setting("net_read_timeout", str(idle_s), "the same, in the middle of a statement"),
        Setting("net_write_timeout", str(idle_s), "the same, in the middle of an answer"),
        row_lock_timeout(row_lock_s, oceanbase=False),
        Setting("lock_wait_timeout", str(metadata_lock_s), "the default is a year"),
    )


def set_statement(
    *, idle_s: int, row_lock_s: int, metadata_lock_s: int, only_reads: bool = False, version: str = ""
) -> str:
    """Return the statement with which each connection begins."""
    chosen = settings(idle_s=idle_s, row_lock_s=row_lock_s, metadata_lock_s=metadata_lock_s)
    if is_oceanbase(version):
        chosen = (
            *(setting for setting in chosen if setting.name not in _NOT_IN_OCEANBASE),
            row_lock_timeout(row_lock_s, oceanbase=True),
            Setting("ob_query_timeout", str(3600 * 10**6), "the default is 10 s; the client has its own deadlines"),
            Setting("ob_trx_timeout", str(86400 * 10**6), "a value below the default ends transactions"),
            Setting("ob_read_consistency", "'STRONG'", "WEAK reads old rows from a replica"),
        )
    if only_reads:
        # If a variable is in the list twice, the later value counts.
        chosen += READING
    return for_server("SET " + ", ".join(f"SESSION {setting.name} = {setting.value}" for setting in chosen), version)
