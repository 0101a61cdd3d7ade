"""The public decorator `once`, which lets a function's transaction commit only once for the task that calls it."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial, update_wrapper
from importlib import import_module
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

from msgspec import UNSET

from orbit.sdk.runner.ending import before_tasks
from orbit.sdk.usercode.functions import called, yields
from receiver.app.once import MARKER_ATTRIBUTE
from receiver.django.installed import is_django_app_configured
from receiver.receipts import celery_worker, eager
from receiver.receipts.call import CURRENT_TRANSACTION, OnceCall, name_of
from receiver.receipts.content import digest_of
from receiver.receipts.functions import identity_of, note_wrapped
from receiver.receipts.handling import follow_passed_work
from receiver.receipts.keyless import KeylessCalls
from receiver.receipts.notes import Note
from receiver.receipts.runs import current_run, logged_error
from receiver.receipts.values import key_text

if TYPE_CHECKING:
    from receiver.receipts.sources import SessionSource
    from receiver.receipts.transaction import Transaction

# Importing `pending_work` installs listeners of SQLAlchemy, which note whether a session has uncommitted writes. `once`
# needs to know that at its first call, so they are installed now. The exception is a Django process that has not
# imported SQLAlchemy, because it should not have to load that only to send tasks.
if "sqlalchemy.orm" in sys.modules or "django" not in sys.modules:
    import_module("receiver.receipts.pending_work")

before_tasks(follow_passed_work)

P = ParamSpec("P")
R = TypeVar("R")


@overload
def once(function: Callable[P, R], /, *, key: object = ..., content: object = None) -> Callable[P, R]: ...
@overload
def once(*, key: object = ..., content: object = None) -> Callable[[Callable[P, R]], Callable[P, R]]: ...
@overload
def once(
    function: Callable[..., R],
    /,
    *,
    key: object = ...,
    content: object = None,
    session: Callable[[], object],
    defer_listeners: bool = True,
) -> Callable[..., R]: ...
@overload
def once(
    *, key: object = ..., content: object = None, session: Callable[[], object], defer_listeners: bool = True
) -> Callable[[Callable[..., R]], Callable[..., R]]: ...
def once(
    function: Callable[..., Any] | None = None,
    /,
    *,
    key: object = UNSET,
    content: object = None,
    session: object = None,
    defer_listeners: bool = True,
) -> Any:
    """Run a function in a transaction that commits once for its task, however often the task is repeated.

    Use it where `transaction.atomic` would stand. The transaction also stores a receipt with the return value. A later
    attempt or retry finds the receipt, and returns that value without a call. A task with several transactions gives
    each its own `key`, as in `once(save, key=number, content=rows)(rows)`. With `content`, a key that has committed
    other content raises RuntimeError instead of being skipped.

    With SQLAlchemy, `session` is the application's `scoped_session`, `sessionmaker` or `async_sessionmaker`. With the
    last two, the function gets its session by a parameter named `session`. Its own `commit()` only sets a savepoint.
    `after_commit` listeners wait for the real COMMIT, unless `defer_listeners` is false.

    Outside of a task, it is a plain transaction. A use that could skip or double a write raises RuntimeError, as under
    `celery worker`, and so does a return value that cannot be stored. Nothing of such a call is committed. A value that
    would come back changed is returned by the first call, with a warning, and a later attempt gets RuntimeError if it
    uses that value.
    """
    if function is None:
        return partial(once, key=key, content=content, session=session, defer_listeners=defer_listeners)
    if not callable(function):
        raise TypeError("once takes a function, as in once(save, key=number)(rows)")
    source = None if session is None else _create_session_source(session, function, defer_listeners=defer_listeners)
    is_async = source is not None and source.is_async
    if (inspect.iscoroutinefunction(called(function)) and not is_async) or yields(function):
        raise TypeError(
            f"once cannot wrap {name_of(function)}, because an async function or a generator would run after the"
            " COMMIT; in an async task, pass an async_sessionmaker as session, or with Django use"
            " `await sync_to_async(once(function))(...)`"
        )
    step_key = "" if key is UNSET else key_text(key)
    # The digest is computed before the call, because the function may change the object in `content`.
    digest = digest_of(content)

    def call(*args: Any, **kwargs: Any) -> Any:
        dispatch = partial(dispatch_call, key=step_key, digest=digest)
        if source is None:
            return dispatch(_atomic_class()(), function, args, kwargs)
        from receiver.receipts.sessions import SessionTransaction

        passed, args, kwargs = source.extract_passed_session(args, kwargs)
        return dispatch(SessionTransaction(source, passed), function, args, kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        from sqlalchemy.util import greenlet_spawn

        # An async function takes the same blocking code path. In SQLAlchemy's greenlet, that code can await the
        # database.
        return await greenlet_spawn(_call_while_handling, sys.exception(), partial(call, *args, **kwargs))

    wrapper = call_async if is_async else call
    update_wrapper(wrapper, function, updated=("__dict__",) if inspect.isfunction(function) else ())
    # Celery reads `__signature__` to check a task's arguments, and to decide which arguments an errback gets. It must
    # not see the parameter `session`, which `once` fills in, and which `source.signature` therefore lacks. Otherwise,
    # only a wrapper without a key gets one, because a task can make thousands with a key, and a signature is slow.
    if source is not None and source.signature is not None:
        vars(wrapper)["__signature__"] = source.signature
    elif not step_key:
        with suppress(ValueError):
            vars(wrapper)["__signature__"] = inspect.signature(function)
    vars(wrapper)[MARKER_ATTRIBUTE] = wrapper
    note_wrapped(function, step_key)
    return wrapper


def _call_while_handling(error: BaseException | None, call: Callable[[], Any]) -> Any:
    """Make a call as if in the `except` block for `error`.

    `KeylessCalls` reads `sys.exception()`, and a new greenlet does not know what its caller is handling.
    """
    if error is None:
        return call()
    traceback = error.__traceback__
    try:
        raise error
    except BaseException:  # noqa: BLE001 - the caller's own
        error.__traceback__ = traceback  # undo what the `raise` has added to the caller's exception
        return call()


def dispatch_call(
    transaction: Transaction,
    function: Callable[..., Any],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    *,
    key: str,
    digest: str | None,
) -> Any:
    run, outer = current_run(), CURRENT_TRANSACTION.get()
    if run is None:
        celery_worker.refuse_unless_accepted(name_of(function))
        if eager.is_outermost_call():
            if not key:
                eager.check_call_without_key(function)
            return eager.call_and_check_value(
                partial(transaction.call_without_receipt, function, args, kwargs), function
            )
    elif outer is None:
        _refuse_iterators(function, (*args, *kwargs.values()))
        # The note only needs to name the function if several functions could compete for the task's one receipt without
        # a key. That is impossible with a key, or if the task's whole function is inside `once`.
        if key or run.is_wholly_in_once:
            note = Note(content=digest)
        else:
            note = KeylessCalls.of(run).begin(identity_of(function), digest)
        return OnceCall(run, transaction, function, key, note).call_or_skip(args, kwargs)
    elif key or not transaction.is_part_of(outer):
        # An inner call cannot be a step, which must commit by itself.
        raise logged_error(
            f"once: {name_of(function)} was called inside another once, with a key or in another thread, asyncio task"
            " or engine, so it cannot commit by itself; remove the outer once, and give each step a key"
        )
    return transaction.call_without_receipt(function, args, kwargs)  # the receipt of an outer call also covers this one


def _create_session_source(session: object, function: Callable[..., Any], *, defer_listeners: bool) -> SessionSource:
    from receiver.receipts.sources import SessionSource

    return SessionSource(session, function, defer_listeners=defer_listeners)


@cache
def _atomic_class() -> Callable[[], Transaction]:
    if "django.db" not in sys.modules and not is_django_app_configured():
        raise RuntimeError(
            'once needs session=... for SQLAlchemy, or a Django project with "receiver.django" in INSTALLED_APPS'
        )
    from receiver.receipts.atomic import AtomicTransaction

    return AtomicTransaction


def _refuse_iterators(function: Callable[..., Any], arguments: tuple[object, ...]) -> None:
    """Raise RuntimeError if an argument is an iterator.

    A skipped call would leave its items to the next step, and a repeated one would find them gone.
    """
    for argument in arguments:
        if issubclass(type(argument), Iterator):
            raise logged_error(
                f"once: {name_of(function)} got a {type(argument).__name__}, which can only be read once, but the call"
                " can be skipped or repeated; pass a list"
            )
