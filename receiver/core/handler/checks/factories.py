"""Detects that `transaction.session` lacks rules which the application has given to its own sessions.

A listener or a method of the application's session can turn a delete into a mark, or limit each query to one tenant.
Code that relies on it would leave wrong rows in any other session.

SQLAlchemy keeps no list of session factories. So importing this module finds those that exist, and notes later ones.
That cannot wait for the first call, because `gc.freeze` hides objects from the search.

A subclass of `Session` that no factory uses gets its engine only when it is called, so it may be for our database.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
from contextvars import Context
from functools import wraps
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from sqlalchemy import Engine
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, sessionmaker
from sqlalchemy.util import greenlet_spawn

from receiver.core.orm.binds import destination_of, known_destination

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.mysql.connection.application import Application

_EVENTS: Final = (
    *("do_orm_execute", "after_begin", "before_attach", "after_attach", "transient_to_pending"),
    *("before_flush", "after_flush", "after_flush_postexec", "before_commit"),
)
"""The events whose listeners can change rows or queries."""
_METHODS: Final = ("add", "add_all", "delete", "merge", "flush")

_factories: Final[WeakSet[Any]] = WeakSet()


async def find_missing_rule(session: Session, ours: Application) -> str | None:
    """Name a listener or a method of the application's sessions that this one lacks. Safe to cancel."""
    if await _find_rule(session, ours) is None:
        return None
    # A factory that the application has dropped must not count. Outside of the call, which would be blamed for the
    # coroutines in the garbage of others.
    Context().run(gc.collect)
    return await _find_rule(session, ours)


async def _find_rule(session: Session, ours: Application) -> str | None:
    for factory in list(_factories):
        if (rule := _rule_missing_from(session, _session_class(factory))) is not None:
            for engine in _engines_of(factory):
                if await _may_be_ours(engine, ours):
                    return rule
    with_factory = {base for factory in list(_factories) for base in _session_class(factory).__mro__}
    rules = (_rule_missing_from(session, each) for each in _application_classes(Session) if each not in with_factory)
    return next(filter(None, rules), None)


def _application_classes(base: type[Session]) -> Iterator[type[Session]]:
    for subclass in base.__subclasses__():
        if not (subclass.__module__.startswith(("sqlalchemy.", "receiver.")) or inspect.isabstract(subclass)):
            yield subclass
        yield from _application_classes(subclass)


def _rule_missing_from(session: Session, other_class: type[Session]) -> str | None:
    """Both have the listeners of all sessions. SQLAlchemy wraps some listeners, so their number is compared."""
    dispatch = object.__new__(other_class).dispatch  # an instance without `__init__` has the listeners of its class
    for name in _EVENTS:
        if len(getattr(dispatch, name)) > len(getattr(session.dispatch, name)):
            return f"a listener for {name}"
    overridden = (name for name in _METHODS if getattr(other_class, name) is not getattr(Session, name))
    return next((f"its own {name}()" for name in overridden), None)


def _session_class(factory: Any) -> type[Session]:
    if isinstance(factory, sessionmaker | async_sessionmaker):
        if issubclass(factory.class_, AsyncSession):
            return _session_class(factory.kw.get("sync_session_class") or factory.class_.sync_session_class)
        factory = factory.class_
    return factory if isinstance(factory, type) and issubclass(factory, Session) else Session


def _engines_of(factory: Any) -> Iterator[Engine]:
    binds = [factory.kw.get("bind"), *(factory.kw.get("binds") or {}).values()]
    for engines in list(getattr(factory.kw.get("db"), "_app_engines", {}).values()):  # of Flask-SQLAlchemy
        binds += engines.values()
    for bind in binds:
        if isinstance(engine := getattr(bind, "sync_engine", bind), Engine):
            yield engine


async def _may_be_ours(engine: Engine, ours: Application) -> bool:
    if engine.url.database not in {None, ours.database}:
        return False
    if (destination := known_destination(engine, ours)) is None:
        try:
            if engine.dialect.is_async:
                destination = await greenlet_spawn(destination_of, engine, ours)
            else:
                destination = await asyncio.to_thread(destination_of, engine, ours)
        except SQLAlchemyError:
            return engine.url.database == ours.database
    return destination.has_our_name and destination.is_our_server


def _note_later_factories(factory_class: Any) -> None:
    initialize = factory_class.__init__

    @wraps(initialize)
    def initialize_and_note(self: Any, *arguments: Any, **options: Any) -> None:
        initialize(self, *arguments, **options)
        _factories.add(self)

    factory_class.__init__ = initialize_and_note


for _factory_class in (sessionmaker, async_sessionmaker):
    _note_later_factories(_factory_class)
    # Each instance refers to its class.
    for _class in (_factory_class, *_factory_class.__subclasses__()):
        _factories.update(each for each in gc.get_referrers(_class) if type(each) is _class)
