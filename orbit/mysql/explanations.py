"""What a database error means for a person, and what to do about it. No I/O.

These fixed texts stand in for the server's own, which can quote row values.
"""

from __future__ import annotations

from typing import Final

_LOAD: Final = "try again, and if it repeats, look for long transactions and a high load on the server"
_SERVER: Final = "check that MySQL is running and can be reached, and try again"
_WRITER: Final = "name the server that takes writes in the DSN, or wait until a failover has ended"
_TABLES: Final = "check that the DSN names the right database, and that its tables are created and migrated"
_CLUSTER: Final = "try again, and if it repeats, check the servers of the OceanBase cluster"
_VALUES: Final = "correct the value, or the column, key or trigger that refuses it"
_ADMINISTRATOR: Final = "ask the server's administrator to"

_NUMBERS: Final = {
    (1040,): ("the server has too many connections", "close some, or raise its max_connections"),
    (1203,): ("the account has too many connections", "close some, or raise the server's max_user_connections"),
    (1226,): (
        "the account has reached its limit of connections, or of statements in an hour",
        "use fewer, or raise the limit, as with ALTER USER ... WITH MAX_USER_CONNECTIONS",
    ),
    (1129,): ("the server has blocked this host after failed connections", f"{_ADMINISTRATOR} empty its host cache"),
    (1130,): ("no account may connect from this host", f"{_ADMINISTRATOR} create one for it"),
    (1045,): ("the user name or the password is wrong", "check the DSN"),
    (1049,): ("there is no such database", "check the DSN"),
    (1044, 1142, 1143, 1227): ("the account lacks a privilege", f"check the DSN, or {_ADMINISTRATOR} GRANT it"),
    (1820, 1862): ("the account's password has expired", "set a new one, and put it into the DSN"),
    (3118, 3955): ("the account is locked", f"{_ADMINISTRATOR} unlock it"),
    (1251, 2059): ("the account's authentication plugin is not supported", "give it caching_sha2_password"),
    (3159,): ("the server only accepts TLS", "set ssl_ca or ssl_mode in the DSN"),
    (2026,): ("TLS could not be set up", "check ssl_ca and ssl_mode in the DSN, and the server's certificate"),
    (1193, 1273): ("the server lacks a setting or a collation", "use MySQL 8.0.28 or newer"),
    (1015, 1290, 1792, 1836, 1874): ("the server is read-only", _WRITER),
    (1053, 3032, 3168): ("the server is shutting down or offline", "try again when it is back"),
    (1235,): (
        "the server or its proxy does not support a statement",
        "for named locks on OceanBase, use 4.3.1 or newer, and set client_session_id_version to 2 in its proxy ODP",
    ),
    (1317, 1927, 3169): ("the statement or its session was killed", "try again"),
    (1021, 1114): ("the server's disk or a table is full", "free some space"),
    (1037, 1038, 1041): ("the server lacks memory", "lower its load, or give it more"),
    (1153,): ("a statement is larger than the server allows", "raise its max_allowed_packet"),
    (1197,): ("the transaction is too large for the binary log", "raise the server's max_binlog_cache_size"),
    (1205, 3572): ("another transaction holds a lock", _LOAD),
    (1213,): ("there was a deadlock", "try again"),
    (3024,): ("a statement took too long", _LOAD),
    (1054, 1146): ("a table or a column is missing", _TABLES),
    (1050,): ("a table already exists", "check that the DSN names the right database"),
    (1062,): ("a unique key already has this value", _VALUES),
    (1048, 1364): ("a column that needs a value got none", _VALUES),
    (1118, 1406, 3150): ("a value is too long for its column", _VALUES),
    (1264, 1441, 1690): ("a number or a date is out of range", _VALUES),
    (1451, 1452): ("a foreign key refuses the change", _VALUES),
    (3819,): ("a CHECK constraint refuses a value", _VALUES),
}
_BY_NUMBER: Final[dict[int | None, tuple[str, str]]] = {
    number: texts for numbers, texts in _NUMBERS.items() for number in numbers
}
# On MySQL, a trigger can raise these numbers with a meaning of its own.
_OF_OCEANBASE: Final[dict[int | None, tuple[str, str]]] = {
    **dict.fromkeys((4038, 4654, 4722), ("a partition has lost its leader", _CLUSTER)),
    4012: ("a statement or a transaction has timed out", _CLUSTER),
    6002: ("the server has reported a rollback", _CLUSTER),
    4688: _BY_NUMBER[1290],
    **dict.fromkeys((8001, 8002), _BY_NUMBER[1053]),
    **dict.fromkeys((4184, 4264), _BY_NUMBER[1021]),
    **dict.fromkeys((4013, 4030), _BY_NUMBER[1037]),
}

_BY_KIND: Final = {
    "retry": ("the database is busy", _LOAD),
    "reconnect": ("the connection to the database failed", _SERVER),
    "back_off": ("the database refused the work", "look up the number in MySQL's error reference, and read its log"),
    "data": ("the database cannot take a value", _VALUES),
    "defect": ("a statement does not fit the database", _TABLES),
    "configuration": ("the database is not set up as needed", "check the account, TLS, tables and server settings"),
    "unconfirmed": (
        "the database did not confirm a COMMIT, so the change may or may not be stored",
        "check the server's connection, disk and replicas, and do the same again to find out",
    ),
}

_NOT_IN_TIME: Final = (
    "the work was not done in time",
    "try again, and if it repeats, check that MySQL can be reached, and look for long transactions and a high load",
)

READ_ONLY: Final = f"the server is read-only; {_WRITER}"


def meaning(errno: int) -> str:
    """Return only what has happened, for a statement of the user's. It is empty for a rare number."""
    return _BY_NUMBER[errno][0] if errno in _BY_NUMBER else ""


def explanation(errno: int | None, kind: str, detail: str = "") -> str:
    """Return what has happened and what to do. `kind` is a `Kind`, and `detail` a fixed text or empty."""
    known = _BY_NUMBER if kind == "data" else _BY_NUMBER | _OF_OCEANBASE  # on OceanBase, none of them is about data
    happened, todo = known.get(errno, _BY_KIND[kind])
    if kind == "retry" and errno is None:  # the server has said nothing, so it may as well be down
        happened, todo = _NOT_IN_TIME
    if kind == "unconfirmed" and errno in known:  # no number says what has become of the transaction
        happened = f"{happened}, and {_BY_KIND[kind][0]}"
    number = "" if errno is None else f" (error {errno})"
    return f"{happened}{number}{': ' if detail else ''}{detail}; {todo}"
