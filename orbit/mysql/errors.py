"""The meaning of database errors: a table by stage and error number, and the exceptions.

    DatabaseError
    ├── StatementFailed     a statement of the transaction failed; the transaction will be rolled back
    ├── DuplicateKey        the same with error 1062, from a statement that allows this
    ├── NotCommitted        COMMIT was never sent, so nothing of this transaction is in the database
    └── CommitUnconfirmed   COMMIT was sent, but its OK packet did not arrive

Only the stage decides whether a transaction may be in the database. The error number does not help: 2013 means that
either the COMMIT or its answer was lost. Even after an error packet, the transaction can be durable, for example if
syncing the binary log failed. If a transaction was certainly not committed, the error number decides what to do next.

Messages say what has happened and what to do, with the number. They never contain the server's text, because it
quotes row values. For the same reason, the driver's exception is never the context of these exceptions.

Numbers: MySQL 8.4 Error Message Reference (server 1000-1999 and 3000-, client 2000-2999). For OceanBase, "Error
handling specifications for MySQL-compatible applications" in its manual, and the errors for which its server repeats a
statement (ob_query_retry_ctrl.cpp).
"""

from __future__ import annotations

from enum import Enum, StrEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import (
    CLIENT_PACKET_TOO_LARGE,
    COLUMN_DENIED,
    DATABASE_DENIED,
    DUPLICATE_KEY,
    PACKET_TOO_LARGE,
    PRIVILEGE_DENIED,
    TABLE_DENIED,
    TOOK_TOO_LONG,
)
from orbit.mysql.explanations import explanation

if TYPE_CHECKING:
    from collections.abc import Mapping


class Stage(Enum):
    """The stage of a transaction."""

    OPENING = "opening"
    WORKING = "working"
    COMMITTING = "committing"
    COMMITTED = "committed"


class Kind(StrEnum):
    """What to do after a failure."""

    RETRY = "retry"
    """Run the transaction again. Another transaction was faster."""
    RECONNECT = "reconnect"
    """Run it again on a new connection. This one is lost, or its server does not accept writes any more."""
    BACK_OFF = "back_off"
    """Run it again later, and report it. The server lacks a resource, or the error number is not in the table."""
    DATA = "data"
    """The database will always refuse these values."""
    DEFECT = "defect"
    """The program and the tables do not match. Nothing works until one of them is changed."""
    CONFIGURATION = "configuration"
    """The account, its privileges, TLS or a server setting is wrong. Nothing works until somebody changes it."""
    UNCONFIRMED = "unconfirmed"
    """The transaction may or may not be in the database."""

    @property
    def is_transient(self) -> bool:
        """Return whether the same transaction may succeed later without any change."""
        return self in {Kind.RETRY, Kind.RECONNECT, Kind.BACK_OFF}


# These do not say whether the transaction is still open, so its connection is dropped. MySQL has some of the numbers
# too, but for administration and bulk loads; only 6231 can also come from a write to a JSON duality view.
_OCEANBASE_OUTAGES: Final = (
    4012,  # timeout, also between servers; the statement may have been done
    *(4038, 4550, 4638, 4654, 4722),  # not the leader, or there is none
    *(4225, 4653, 4719, 4721, 4723, 4725, 4760, 5150),  # the partition or the tenant has moved
    *(4138, 4139, 5296, 6231),  # the replica cannot be read
    *(4265, 4392, 4746),  # another server or a disk does not answer
    *(4283, 4383, 5794),  # the service for timestamps, transaction ids or AUTO_INCREMENT is not ready
    *(4064, 4401, 5066),  # the session was killed
    4688,  # a standby tenant is read-only
    6002,  # the server has rolled the transaction back
    *(8001, 8002, 8003, 8004),  # the server is starting, stopping or the wrong one
)
_OCEANBASE: Final[Mapping[int, Kind]] = {
    **dict.fromkeys(_OCEANBASE_OUTAGES, Kind.RECONNECT),
    **dict.fromkeys((4013, 4030, 4184, 4264), Kind.BACK_OFF),  # no memory, or no space for data or the log
    **dict.fromkeys((4023, 6001, 6005), Kind.RETRY),  # try again; a row has changed, or is locked
}

_OPENING: Final[Mapping[int, Kind]] = {
    1040: Kind.BACK_OFF,  # too many connections
    1043: Kind.RECONNECT,  # bad handshake
    1044: Kind.CONFIGURATION,  # access denied to the database
    1045: Kind.CONFIGURATION,  # access denied
    1049: Kind.CONFIGURATION,  # unknown database
    1053: Kind.RECONNECT,  # server shutdown in progress
    1129: Kind.BACK_OFF,  # host blocked after many errors
    1130: Kind.CONFIGURATION,  # host not allowed
    1158: Kind.RECONNECT,  # network: read error
    1159: Kind.RECONNECT,  # network: read timeout
    1160: Kind.RECONNECT,  # network: write error
    1161: Kind.RECONNECT,  # network: write timeout
    1193: Kind.CONFIGURATION,  # unknown system variable: too old a server
    1203: Kind.BACK_OFF,  # too many connections of this user
    1226: Kind.BACK_OFF,  # a resource limit of this user
    1251: Kind.CONFIGURATION,  # client does not support the authentication
    1273: Kind.CONFIGURATION,  # unknown collation: too old a server
    1290: Kind.RECONNECT,  # read-only server
    1862: Kind.CONFIGURATION,  # password expired
    2003: Kind.RECONNECT,  # cannot connect
    2013: Kind.RECONNECT,  # connection lost
    2026: Kind.CONFIGURATION,  # no TLS
    2059: Kind.CONFIGURATION,  # authentication plugin
    3032: Kind.RECONNECT,  # offline mode
    3118: Kind.CONFIGURATION,  # account locked
    3159: Kind.CONFIGURATION,  # the server demands TLS
    **_OCEANBASE,
}

_WORKING: Final[Mapping[int, Kind]] = {
    1015: Kind.RECONNECT,  # cannot lock the table: innodb_read_only, as on a reader of Aurora
    1020: Kind.RETRY,  # record changed since last read
    1021: Kind.BACK_OFF,  # disk full
    1030: Kind.BACK_OFF,  # error from the storage engine
    1037: Kind.BACK_OFF,  # out of memory
    1038: Kind.BACK_OFF,  # out of sort memory
    1039: Kind.BACK_OFF,  # unexpected end of file
    1040: Kind.BACK_OFF,  # too many connections
    1041: Kind.BACK_OFF,  # out of resources
    1044: Kind.CONFIGURATION,  # access denied to the database
    1045: Kind.CONFIGURATION,  # access denied
    1048: Kind.DATA,  # NULL in a NOT NULL column
    1049: Kind.CONFIGURATION,  # unknown database
    1050: Kind.DEFECT,  # table exists
    1053: Kind.RECONNECT,  # server shutdown in progress
    1054: Kind.DEFECT,  # unknown column
    1062: Kind.DATA,  # duplicate key where none was expected
    1064: Kind.DEFECT,  # not SQL
    1114: Kind.BACK_OFF,  # table full
    1118: Kind.DATA,  # row too large
    1136: Kind.DEFECT,  # number of values differs from number of columns
    1142: Kind.CONFIGURATION,  # command denied on the table
    1143: Kind.CONFIGURATION,  # command denied on the column
    1146: Kind.DEFECT,  # no such table
    # A statement was larger than max_allowed_packet. `checks` has made sure that it was large enough, so somebody has
    # lowered it since then.
    1153: Kind.CONFIGURATION,
    1197: Kind.BACK_OFF,  # transaction larger than the binary log's cache
    1205: Kind.RETRY,  # lock wait timeout; only the statement was undone
    1206: Kind.RETRY,  # lock table full
    1213: Kind.RETRY,  # deadlock; everything was undone
    1227: Kind.CONFIGURATION,  # a privilege is missing
    1235: Kind.CONFIGURATION,  # not supported, such as a named lock through OceanBase's proxy
    1264: Kind.DATA,  # number out of range
    1265: Kind.DATA,  # value truncated
    1290: Kind.RECONNECT,  # read-only server, as after a failover
    1292: Kind.DATA,  # wrong date, time or number
    1317: Kind.RETRY,  # statement killed; the transaction is still open
    1364: Kind.DATA,  # no default value
    1366: Kind.DATA,  # wrong value for the column's type or character set
    1406: Kind.DATA,  # value too long
    1412: Kind.RETRY,  # table definition changed
    1441: Kind.DATA,  # date out of range
    1690: Kind.DATA,  # the result of a calculation is out of range
    1785: Kind.DEFECT,  # a table that MySQL cannot roll back, in a transaction with others
    1792: Kind.RECONNECT,  # read-only transaction, as some servers answer that are not the primary
    1836: Kind.RECONNECT,  # server in read-only mode
    1874: Kind.RECONNECT,  # InnoDB in read-only mode
    1927: Kind.RECONNECT,  # connection killed
    2006: Kind.RECONNECT,  # server has gone away
    2013: Kind.RECONNECT,  # connection lost during a statement
    2014: Kind.RECONNECT,  # packets out of order
    2055: Kind.RECONNECT,  # connection lost, with the system's error
    3024: Kind.RETRY,  # statement took too long
    3032: Kind.RECONNECT,  # offline mode
    3098: Kind.DEFECT,  # group replication: the table has no primary key, or another engine
    3100: Kind.RECONNECT,  # group replication: this server is leaving the group
    3101: Kind.RECONNECT,  # group replication: a change from before the failover was in the way
    3140: Kind.DATA,  # not JSON
    3150: Kind.DATA,  # JSON value too large
    3157: Kind.DATA,  # JSON nested too deeply
    3168: Kind.RECONNECT,  # server is not available
    3169: Kind.RECONNECT,  # session was killed
    3572: Kind.RETRY,  # NOWAIT and locked
    # Group replication, all of them: this server has just become the primary, or is not a full member any more.
    3781: Kind.RECONNECT,  # it still applies the old primary's changes, and the wait took too long
    3782: Kind.RECONNECT,  # the same, and replication was stopped meanwhile
    3783: Kind.RECONNECT,  # the same, and replication failed meanwhile
    3796: Kind.RECONNECT,  # it is not a full member
    3797: Kind.RECONNECT,  # it could not wait for earlier changes
    3798: Kind.RECONNECT,  # it could not wait for the other members
    3799: Kind.RECONNECT,  # replication is being stopped
    3819: Kind.DATA,  # check constraint
    3854: Kind.DATA,  # character set cannot hold the value
    4031: Kind.RECONNECT,  # idle for longer than wait_timeout
    **_OCEANBASE,
}

TABLE: Final[Mapping[Stage, Mapping[int, Kind]]] = MappingProxyType(
    {
        Stage.OPENING: MappingProxyType(_OPENING),
        Stage.WORKING: MappingProxyType(_WORKING),
        # This is empty on purpose: only an OK packet shows whether a COMMIT succeeded.
        Stage.COMMITTING: MappingProxyType({}),
    }
)
"""The table of known error numbers. `classify` has the rules for all others."""


_CLIENT_ERRORS: Final = range(2000, 3000)
"""The client itself uses these for connection errors."""

BUDGET_SPENT: Final = "the transaction has timed out"

# The server closes the connection after these errors, although they are not connection errors.
_CLOSES_CONNECTION: Final = frozenset({PACKET_TOO_LARGE})

DENIED: Final = frozenset({DATABASE_DENIED, TABLE_DENIED, COLUMN_DENIED, PRIVILEGE_DENIED})
"""A privilege is missing. A session keeps the privileges on its database that it had at its start. So after a GRANT,
only a new connection works. Source: MySQL manual, "When Privilege Changes Take Effect"."""


def classify(stage: Stage, errno: int | None, *, oceanbase: bool = True) -> Kind:
    """Return the meaning of a failure at `stage`. `errno` is None for a timeout or a cancellation.

    `oceanbase` says whether the server may be OceanBase. Whoever has the connection knows it, and must pass it: on
    MySQL, one of OceanBase's numbers comes from a trigger or a procedure that refuses a row.
    """
    if stage is Stage.COMMITTED:
        raise ValueError("nothing fails after COMMIT was confirmed")
    if stage is Stage.COMMITTING:
        return Kind.UNCONFIRMED
    if errno is None:
        return Kind.RECONNECT
    if errno in _OCEANBASE and not oceanbase:
        return Kind.DATA
    known = TABLE[stage].get(errno)
    if known is not None:
        return known
    return Kind.RECONNECT if errno in _CLIENT_ERRORS else Kind.BACK_OFF


_OWN_LIMITS: Final = frozenset({1038, 1197, TOOK_TOO_LONG})
"""The statement itself needs too much memory for sorting or for the binary log, or more time than its hint allows."""


def classify_application(errno: int | None, *, oceanbase: bool = True) -> Kind:
    """Return the meaning of an error of a user's statement. DATA means that it is the statement's own fault.

    Such a statement can raise any number, so only known outages and conflicts between transactions pass.
    """
    known = errno is None or errno in _WORKING
    kind = classify(Stage.WORKING, errno, oceanbase=oceanbase) if known else Kind.DATA
    return kind if kind.is_transient and errno not in _OWN_LIMITS else Kind.DATA


def means_outage(errno: int | None) -> bool:
    """Return whether MySQL takes nobody's writes now, for a caller that cannot tell the stage of its error.

    A conflict with another transaction is no outage, and neither is an unknown number, which a trigger can raise.
    """
    if errno == CLIENT_PACKET_TOO_LARGE or errno in _OWN_LIMITS or errno in _OCEANBASE:
        return False
    if errno is None or errno in _CLIENT_ERRORS:
        return True
    return _WORKING.get(errno, _OPENING.get(errno)) in {Kind.RECONNECT, Kind.BACK_OFF}


def keeps_connection(errno: int | None, *, oceanbase: bool = True) -> bool:
    """Return whether the connection can still be used after a statement failed with `errno`."""
    if errno is None or errno in _CLOSES_CONNECTION or errno in DENIED:
        return False
    return classify(Stage.WORKING, errno, oceanbase=oceanbase) is not Kind.RECONNECT


class DatabaseError(Exception):
    """A database operation failed. `reason` is a fixed text or empty."""

    def __init__(self, errno: int | None, kind: Kind, reason: str = "") -> None:
        super().__init__(errno, kind, reason)
        self.errno = errno
        self.kind = kind
        self.reason = reason

    def __str__(self) -> str:
        return explanation(self.errno, self.kind, self.reason)


class StatementFailed(DatabaseError):
    """A statement failed. `run` will roll back the transaction, even if this exception is caught."""


class DuplicateKey(DatabaseError):
    """A statement with report_duplicate=True found an existing key (1062). The transaction will also be rolled back."""

    def __init__(self) -> None:
        super().__init__(DUPLICATE_KEY, Kind.DATA)

    def __reduce__(self) -> tuple[type[DuplicateKey], tuple[()]]:
        return type(self), ()


class NotCommitted(DatabaseError):
    """COMMIT was never sent. `stage` is OPENING or WORKING."""

    def __init__(self, errno: int | None, kind: Kind, stage: Stage, reason: str = "") -> None:
        super().__init__(errno, kind, reason)
        self.args = (errno, kind, stage, reason)
        self.stage = stage

    def __str__(self) -> str:
        # A failed connection already has a sentence for the user. With RETRY, none was tried.
        explained = self.stage is Stage.OPENING and self.reason and self.kind is not Kind.RETRY
        return self.reason if explained else super().__str__()


class CommitUnconfirmed(DatabaseError):
    """COMMIT was sent but not confirmed. Only running the same transaction again shows whether it succeeded.

    Reading the row is not enough, because the old session may still be committing. `connection_id` is the server's
    thread id of the old connection, for a search in the server's logs, or 0 if it is unknown.
    """

    def __init__(self, errno: int | None, connection_id: int) -> None:
        super().__init__(errno, Kind.UNCONFIRMED)
        self.args = (errno, connection_id)
        self.connection_id = connection_id

    def __str__(self) -> str:
        connection = f"it was sent on connection {self.connection_id}" if self.connection_id else ""
        return explanation(self.errno, self.kind, connection)


def unconfirmed_behind(error: BaseException) -> CommitUnconfirmed | None:
    """Return the CommitUnconfirmed that is the cause of an exception such as a CancelledError, or None.

    If `Lane.run` is cancelled during a COMMIT, it raises the cancellation `from` a CommitUnconfirmed. asyncio.timeout
    keeps this chain when it converts the cancellation into a TimeoutError.
    """
    seen: BaseException | None = error
    while seen is not None:
        if isinstance(seen, CommitUnconfirmed):
            return seen
        seen = seen.__cause__ or seen.__context__
    return None


def log_fields(error: DatabaseError) -> dict[str, str | int | None]:
    """Return what a line of a node's log says about an error: names for programs, and `reason` for people."""
    return {"error": type(error).__name__, "errno": error.errno, "kind": error.kind, "reason": str(error)}
