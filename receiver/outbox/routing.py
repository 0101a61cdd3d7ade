"""Make a SQLAlchemy session with its own `get_bind` send our writes where it sends its flushes.

The `RoutingSession` of SQLAlchemy's documentation takes every statement but an UPDATE or a DELETE for a read, unless
it is flushing. So a task would be written to a replica, where no relay finds it.

Such a method never calls `Session.get_bind`, so each one is wrapped. A wrapper of `Session.execute` would be simpler,
but SQLAlchemy's warnings about any query would then name our line instead of the application's.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from inspect import isfunction
from typing import Any
from weakref import WeakSet

from sqlalchemy.orm import Session


def route_like_flushes(*writes: type) -> None:
    """Do so for statements of these classes, in all present and future subclasses of `Session`. Call this once."""
    done: WeakSet[type] = WeakSet([Session])

    def wrap(session_class: type[Session]) -> None:
        owner: Any = next(base for base in session_class.__mro__ if "get_bind" in vars(base))  # it can be a mixin
        if owner not in done and isfunction(get_bind := vars(owner)["get_bind"]):
            done.add(owner)
            owner.get_bind = _as_in_a_flush(get_bind, writes)
        for subclass in session_class.__subclasses__():
            wrap(subclass)

    def init_subclass(session_class: type[Session], /, **options: Any) -> None:
        super(Session, session_class).__init_subclass__(**options)
        wrap(session_class)

    Session.__init_subclass__ = classmethod(init_subclass)  # type: ignore[assignment, method-assign]
    wrap(Session)


def _as_in_a_flush(get_bind: Callable[..., Any], writes: tuple[type, ...]) -> Callable[..., Any]:
    @wraps(get_bind)
    def get_bind_for_writes(session: Any, *arguments: Any, **options: Any) -> Any:
        if isinstance(options.get("clause"), writes):
            was_flushing, session._flushing = session._flushing, True  # noqa: SLF001 - SQLAlchemy's recipe reads it
            try:
                with suppress(Exception):  # the method may count on the mapper that each real flush has
                    return get_bind(session, *arguments, **options)
            finally:
                session._flushing = was_flushing  # noqa: SLF001
        return get_bind(session, *arguments, **options)

    return get_bind_for_writes
