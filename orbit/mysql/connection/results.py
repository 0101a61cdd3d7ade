"""Read the rows of a result in MySQL's text protocol.

The driver reads each value with several calls, and each description of a column again for every result. That took a
sixth of a node's time. Values have the same types as with the driver.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any, Final, TypeAlias

from pymysql.constants import FIELD_TYPE
from pymysql.converters import convert_datetime, decoders
from pymysql.protocol import FieldDescriptorPacket

Decoder: TypeAlias = Callable[[bytes], Any]

_BINARY: Final = 63
"""The number of the character set of columns without text."""
_INTEGERS: Final = frozenset(
    {FIELD_TYPE.TINY, FIELD_TYPE.SHORT, FIELD_TYPE.INT24, FIELD_TYPE.LONG, FIELD_TYPE.LONGLONG, FIELD_TYPE.YEAR}
)
_TEXTS: Final = frozenset(
    {
        FIELD_TYPE.BIT,
        FIELD_TYPE.BLOB,
        FIELD_TYPE.LONG_BLOB,
        FIELD_TYPE.MEDIUM_BLOB,
        FIELD_TYPE.STRING,
        FIELD_TYPE.TINY_BLOB,
        FIELD_TYPE.VAR_STRING,
        FIELD_TYPE.VARCHAR,
        FIELD_TYPE.GEOMETRY,
    }
)
_NULL: Final = 251
_LENGTH_BYTES: Final = {252: 2, 253: 3, 254: 8}


@lru_cache(maxsize=4096)
def decoder_of(description: bytes) -> Decoder:
    """Return the function that reads the values of a column. The same statement always has the same descriptions."""
    field = FieldDescriptorPacket(description, "utf8")
    kind = field.type_code
    if kind in _INTEGERS:
        return int
    if kind in {FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP}:
        return _moment
    if kind == FIELD_TYPE.JSON or (kind in _TEXTS and field.charsetnr != _BINARY):
        return bytes.decode
    if kind in _TEXTS:
        return bytes
    convert = decoders.get(kind, str)
    return lambda data: convert(data.decode("ascii"))


@lru_cache(maxsize=4096)
def field_of(description: bytes) -> Any:
    """Return the driver's object for a column, from which its dict cursor takes the keys."""
    return FieldDescriptorPacket(description, "utf8")


@lru_cache(maxsize=4096)
def describe(description: bytes) -> tuple[Any, ...]:
    """Return what a DB-API cursor says about a column."""
    return tuple(field_of(description).description())


def read_row(data: bytes, columns: Sequence[Decoder]) -> tuple[Any, ...]:
    """Read one row. NULL is None."""
    row: list[Any] = []
    at = 0
    for decode in columns:
        size = data[at]
        at += 1
        if size == _NULL:
            row.append(None)
            continue
        if size > _NULL:
            width = _LENGTH_BYTES[size]
            size = int.from_bytes(data[at : at + width], "little")
            at += width
        row.append(decode(data[at : at + size]))
        at += size
    return tuple(row)


def _moment(data: bytes) -> Any:
    text = data.decode("ascii")
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        return convert_datetime(text)  # for example 0000-00-00
