"""Awkward parameters."""

import enum
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from http import HTTPStatus
from uuid import UUID


class State(str, enum.Enum):  # noqa: UP042 - unlike that of a StrEnum, its `str` is not its value
    PAID = "paid"


class Digest(bytes):
    pass


class Amount(Decimal):
    pass


class Moment(datetime):
    pass


TEXTS = [
    "",
    "by card; thanks",
    "100%",
    "%s %(note)s %% :note ?",
    "end\\",
    "a\\nb\n",
    "'\"`",
    "\\'; COMMIT -- ",
    "/*! @a # ",
    "\0\x1a",
    "é中😀",
    ") ON DUPLICATE KEY UPDATE",
]
BYTES = [b"", b"\\';%s\0", bytes(range(256))]
MOMENT = datetime.fromisoformat("2030-01-31 23:59:59.250000")
WITH_ZONE = datetime.fromisoformat("2030-01-31 12:00:00+08:00")

VALUES = {
    "texts": ("note", TEXTS),
    "objects as text": ("note", [State.PAID, HTTPStatus.OK, UUID(int=1), None, True, 0.1, Decimal("1E+3"), MOMENT]),
    "integers": ("n", [0, -(2**31), True, "12", 2.5, Decimal("2.5"), HTTPStatus.OK]),
    "fractions": ("price", [Decimal("12345678901234.000001"), Decimal("-1E-7"), Amount("1.10"), 0.1 + 0.2, 1e-300]),
    "NaN": ("price", [float("nan")]),
    "bytes": ("data", [*BYTES, bytearray(b"\xff'"), "é"]),
    "a subclass of bytes": ("data", [Digest(b"\xff'")]),
    "a memoryview": ("data", [memoryview(b"abc")]),
    "bytes as text": ("note", ["é".encode(), b"NEW"]),
    "bytes as a number": ("n", [b"12"]),
    "bytes as JSON": ("doc", [b'{"a": 1}']),
    "JSON": ("doc", ['{"a": ["\\\\;%", 1.0, 12345678901234567890]}', "null"]),
    "datetimes": ("moment", [MOMENT, date(2024, 2, 29), Moment(2030, 1, 2, 3), MOMENT.isoformat()]),
    "a zone in DATETIME": ("moment", [WITH_ZONE]),
    "timestamps": ("stamp", [MOMENT]),
    "a zone in TIMESTAMP": ("stamp", [WITH_ZONE]),
    "times": ("clock", [time.min, time.max, timedelta(minutes=90, microseconds=5)]),
    "a set": ("note", [{"a"}]),
}
"""For each kind of value: a column, and values for it."""

UNFIT = {
    "too large": ("n", 5_000_000_000),
    "too long": ("code", "x" * 30),
    "no number": ("n", "12 apples"),
    "NULL": ("n", None),
    "a zero date": ("moment", "0000-00-00"),
}
"""`sql_mode` decides whether these fail."""

FAILING_UPDATE = "UPDATE things SET n = n + 1, price = :price WHERE id <= 3 ORDER BY id LIMIT :count"
GOOD_UPDATES = [{"price": 1, "count": 1}, {"price": 2, "count": 2}]
BAD_UPDATES = {
    "MySQL's": {"price": -5, "count": 1},
    "syntax": {"price": 3, "count": -1},
    "formatting": {"price": float("nan"), "count": 1},
    "encoding": {"price": "\ud800", "count": 1},
}
"""For each kind of error, the parameters with which `FAILING_UPDATE` gets it."""


def rows(dice, count):
    """Return the parameters for new rows."""
    return [{"code": dice.randbytes(6).hex(), "n": dice.randrange(9), "note": dice.choice(TEXTS)} for _ in range(count)]


def at_each_position(item, others):
    """Return a list for each place that an item can have among the others."""
    return [[*others[:index], item, *others[index:]] for index in range(len(others) + 1)]
