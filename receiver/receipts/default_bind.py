"""Warns if a session writes through another engine than its default one, which gets the key of `first_time`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, islice
from logging import getLogger
from threading import Event
from typing import Any, Final

from sqlalchemy import Engine, TableClause, inspect
from sqlalchemy.exc import InvalidRequestError

from receiver.core.orm.binds import bind_for_write, declared_binds

_WARNED: Final = Event()

_standard_log: Final = getLogger("receiver.once")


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
    for target, bind in declared_binds(session).items():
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
