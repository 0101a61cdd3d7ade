"""Finds the engine of a SQLAlchemy session to which `once` and `first_time` write their own rows.

A session can have several engines (binds), such as one for each model, or a primary and a replica.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import chain, islice
from logging import getLogger
from threading import Event
from typing import Any, Final

from sqlalchemy import Connection, Engine, TableClause, inspect
from sqlalchemy.exc import InvalidRequestError, UnboundExecutionError

_SAMPLE_WRITE: Final = TableClause("receiver_receipts").update()
"""It is never executed. The `RoutingSession` of SQLAlchemy's documentation would send an INSERT to a replica."""
_WARNED: Final = Event()

_standard_log: Final = getLogger("receiver.once")


class AmbiguousBind(TypeError):
    """A session has no default engine, and has either several other engines or none."""


def bind_of(session: Any) -> Engine | Connection:
    """Return the session's default engine, or else its only one. Raises AmbiguousBind."""
    try:
        bind = bind_for_write(session, _SAMPLE_WRITE)
    except UnboundExecutionError:
        binds = _declared_binds(session)
        if len(set(binds.values())) != 1:
            raise AmbiguousBind(
                "cannot tell the session's engine; give it the one for the receiver's database as `bind`"
            ) from None
        (bind,) = set(binds.values())
    return bind


def bind_for_write(session: Any, statement: object, mapper: object = None) -> Engine | Connection:
    """Return the engine that the session would choose during a flush. Many only recognise a write by `_flushing`."""
    was_flushing, session._flushing = session._flushing, True  # noqa: SLF001 - SQLAlchemy's recipe reads it
    try:
        bind: Engine | Connection = session.get_bind(mapper=mapper, clause=statement)
    finally:
        session._flushing = was_flushing  # noqa: SLF001
    return bind


def _declared_binds(session: Any) -> Mapping[object, Engine | Connection]:
    """Return the session's `binds`, for which SQLAlchemy 2.0 has no public attribute."""
    binds: Mapping[object, Engine | Connection]
    binds = session.binds if hasattr(session, "binds") else session._Session__binds  # noqa: SLF001
    return binds


def warn_of_other_binds(session: Any, engine: Engine) -> None:
    """Warn, once in a process, if the session declares that it writes through another engine than this one."""
    if _WARNED.is_set():
        return
    for mapper, table in chain(_bound_elsewhere(session, engine), _flask_tables(session)):
        # The application's own `get_bind` can overrule a bind for writes, and can raise anything.
        with suppress(Exception):
            if bind_for_write(session, table.update(), mapper).engine is not engine:
                _warn(mapper, table)
                return


def _warn(mapper: Any, table: TableClause) -> None:
    _WARNED.set()
    argument = f"'mapper': {mapper.class_.__name__}" if mapper else f"'clause': metadata.tables[{table.fullname!r}]"
    _standard_log.warning(
        "first_time: the session writes the table %s through another engine than the key, so such rows can be doubled"
        " or lost; pass the connection that has your rows, as in first_time(session.connection(bind_arguments={%s}),"
        " source=..., key=...)",
        table.name,
        argument,
    )


def _bound_elsewhere(session: Any, engine: Engine) -> Iterator[tuple[Any, Any]]:
    for target, bind in _declared_binds(session).items():
        if bind is engine:
            continue
        if isinstance(target, TableClause):
            yield None, target
        elif isinstance(target, type) and target is not object:
            yield from ((mapper, mapper.local_table) for mapper in _mappers_below(target))


def _mappers_below(base: type[object]) -> Iterator[Any]:
    with suppress(InvalidRequestError):  # the class is not mapped, or not yet
        yield inspect(base)
    for subclass in base.__subclasses__():
        yield from _mappers_below(subclass)


def _flask_tables(session: Any) -> Iterator[tuple[None, Any]]:
    """Yield one table for each bind key of Flask-SQLAlchemy, which does not use `binds`."""
    if not isinstance(session, getattr(sys.modules.get("flask_sqlalchemy.session"), "Session", ())):
        return
    flask = sys.modules["flask"]
    extension = flask.current_app.extensions.get("sqlalchemy") if flask.has_app_context() else None
    for bind_key, metadata in getattr(extension, "metadatas", {}).items():
        if bind_key is not None:
            yield from ((None, table) for table in islice(metadata.tables.values(), 1))
