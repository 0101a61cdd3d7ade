"""Detects that a handler has forgotten an `await`, and fails its event, so that the write is not lost.

A forgotten `await` is only certain once Python frees a coroutine that has never run, because one that is still
reachable may be awaited later. Python reports such a coroutine through a function of the `warnings` module, which
`install_unawaited_hook` replaces.

Python frees the coroutine at once, unless a reference cycle holds it, as the traceback of a caught error often does.
That case needs the garbage collector before the COMMIT.
"""

from __future__ import annotations

import asyncio
import gc
import warnings
from contextvars import Context
from functools import cache
from inspect import CORO_CREATED, getcoroutinestate
from itertools import chain, compress, repeat
from operator import is_
from types import CoroutineType, FrameType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, Final

from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.mistakes import Mistake, MistakeKind
from receiver.core.handler.scope import count_gc_promotions
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.handler.transaction import SyncTransaction, Transaction, call_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from receiver.core.handler.scope import CallScope

_HARMLESS: Final = "sleep"
"""The coroutine whose missing `await` does not fail the event, because it writes nothing."""

_call_by_coroutine_id: Final[dict[int, CallScope]] = {}


@cache
def install_unawaited_hook() -> None:
    """Replace the function that Python calls when it frees a coroutine that has never run, once per process."""
    # A filter of warnings could be switched off by the application, and would not get the coroutine.
    hooks: Any = warnings
    warn = hooks._warn_unawaited_coroutine  # noqa: SLF001

    def on_unawaited(coroutine: CoroutineType[Any, Any, Any]) -> None:
        # A transaction among the coroutine's arguments is the surest sign of which call has created it.
        arguments = () if coroutine.cr_frame is None else coroutine.cr_frame.f_locals.values()
        calls_in_arguments = [
            call_of(argument) for argument in arguments if issubclass(type(argument), Transaction | SyncTransaction)
        ]
        if calls_in_arguments:
            call: CallScope | None = calls_in_arguments[0]
        else:
            call = _call_by_coroutine_id.get(id(coroutine), CURRENT_CALL.get())
        if call is None:
            warn(coroutine)
            return
        is_harmless = coroutine.__qualname__ == _HARMLESS
        # Only Python's usual warning is given if nothing is lost, or if the handler has ended and the coroutine has no
        # transaction among its arguments, so that nothing shows that it was meant to write.
        if is_harmless or (call.dbapi.ended and not calls_in_arguments):
            warn(coroutine)
        elif not call.dbapi.ended:
            call.dbapi.fail(NotAllowed(f"{coroutine.__qualname__}() was called without await"))
        elif call.succeeded:
            # The handler has already succeeded, so it is too late to fail the event.
            code = coroutine.cr_code
            call.report(Mistake(MistakeKind.LATE_WRITE, f"{code.co_filename}:{code.co_firstlineno}"))

    hooks._warn_unawaited_coroutine = on_unawaited  # noqa: SLF001


def collect_unawaited_coroutines(call: CallScope) -> None:
    """Free the coroutines of a call that only garbage refers to. Call this when its function has returned.

    A collection can take long, so it only runs if there is a suspect: an unstarted coroutine that could use the call's
    transaction. After a usual handler, nothing else refers to the transaction, and even that search is skipped.
    """
    if call.dbapi.failure is not None:
        return
    held_ids = call.ids_referenced_elsewhere()
    if not held_ids:
        return
    suspect_ids = _find_suspects(call, held_ids)
    if not suspect_ids:
        return
    _call_by_coroutine_id.update(dict.fromkeys(suspect_ids, call))
    try:
        Context().run(gc.collect)  # outside of any call, which would be blamed for the garbage of others
    finally:
        for coroutine_id in suspect_ids:
            _call_by_coroutine_id.pop(coroutine_id, None)


def _find_suspects(call: CallScope, held_ids: set[int]) -> set[int]:
    """Return the ids of the unstarted coroutines that could use the call's transaction.

    A coroutine is a suspect if it refers to an object in `held_ids`, or if a finished frame, as a traceback keeps it,
    refers to both the coroutine and such an object.
    """
    # The oldest generation is large. The call's objects can only be in it if a collection has moved them there.
    generations = (0, 1) if count_gc_promotions() == call.gc_promotions_at_start else (0, 1, 2)
    unstarted = {
        id(coroutine): coroutine
        for coroutine in list(_iter_gc_objects(CoroutineType, generations))
        if getcoroutinestate(coroutine) == CORO_CREATED and coroutine.__qualname__ != _HARMLESS
    }
    if unstarted:
        for task in asyncio.all_tasks():  # a task will still start its coroutine
            unstarted.pop(id(task.get_coro()), None)
    if not unstarted:
        return set()
    suspect_ids = {id(coroutine) for coroutine in unstarted.values() if held_ids & _referenced_ids(coroutine)}
    for frame in list(_iter_gc_objects(FrameType, generations)):
        variable_ids = map(id, gc.get_referents(frame))  # only a finished frame shows its variables here
        if not held_ids.isdisjoint(variable_ids):
            suspect_ids |= unstarted.keys() & _referenced_ids(frame)
    return suspect_ids


def _iter_gc_objects(cls: type, generations: Sequence[int]) -> Iterator[Any]:
    """Iterate over the garbage collector's objects of one class. Pass the result directly to `list`.

    This means `[obj for generation in generations for obj in gc.get_objects(generation) if type(obj) is cls]`. But it
    is built from iterators that are written in C, so that no Python code runs, and so no other thread, while a list
    refers to all objects. Another thread could be building a tuple, which fails while anything else refers to the
    tuple.
    """
    objects: list[Any] = []

    # Step 1 fills `objects`, and yields nothing: `extend` returns None, which `filter` drops.
    objects_by_generation = map(gc.get_objects, generations)
    fill_list: Iterator[Any] = filter(None, map(objects.extend, objects_by_generation))

    # Step 2 yields the objects whose type is `cls`.
    has_wanted_type = map(is_, map(type, objects), repeat(cls))
    select_instances = compress(objects, has_wanted_type)

    # Step 3 empties `objects`, and yields nothing. The list also contains itself. Unless it is cleared, that cycle
    # keeps every object alive until a collection.
    clear_list: Iterator[Any] = iter(objects.clear, None)

    return chain(fill_list, select_instances, clear_list)


def _referenced_ids(holder: object) -> set[int]:
    """Return the ids of the variables of a frame or coroutine, and of their items and attributes."""
    ids: set[int] = set()
    layer = [holder]
    for _ in ("variables", "items or __dict__", "attributes"):
        layer = gc.get_referents(*layer)
        ids.update(map(id, layer))
        layer = [
            referent
            for referent in layer
            if not issubclass(type(referent), type | FunctionType | ModuleType | FrameType)
        ]
    return ids
