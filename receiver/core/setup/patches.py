"""Report each of our patches whose target an installed library lacks, or no longer uses.

Most patches are only applied when they are first needed, and one that misses can do nothing without an error.
Wrappers of public methods are not listed: each reads its original, and so raises AttributeError if that is gone.
"""

from __future__ import annotations

import inspect
import pkgutil
import sys
from collections.abc import Callable
from functools import cache
from types import CodeType
from typing import Final, NamedTuple

from orbit.runtime.exceptions import class_name
from orbit.runtime.logs import get_logger
from orbit.sdk.usercode.compiled import read_code_objects
from receiver.core.setup import StartRefused

_ADVICE: Final = "upgrade result-inbox, or undo the upgrade, setting or plugin that has changed this library"

_log: Final = get_logger("receiver.setup.patches")  # users' filters know this name


class Patch(NamedTuple):
    """A `target` is `module:name`. It is only checked if the process has loaded `owner`, a module or a name in one.

    Without a patch that `guards_writes`, rows could be lost or doubled, and nothing would fail.
    """

    owner: str
    target: str
    is_found: Callable[[str], bool]
    effect: str
    guards_writes: bool = False


def _exists(target: str) -> bool:
    try:
        pkgutil.resolve_name(target)
    except (ImportError, AttributeError):
        return False
    return True


def _is_used(target: str) -> bool:
    """Whether a function of the module uses an attribute of this name."""
    module, _, name = target.partition(":")
    return _any_function(module, lambda code: name in code.co_names)


def _is_in_closure(target: str) -> bool:
    """Whether a nested function has a free variable. The name is `function.variable`."""
    module, _, name = target.partition(":")
    function, _, variable = name.partition(".")
    return _any_function(module, lambda code: code.co_name == function and variable in code.co_freevars)


def _any_function(module: str, matches: Callable[[CodeType], bool]) -> bool:
    """Search the module's own code, because a library such as Sentry can have replaced its functions."""
    # Only functions have this flag, and not the body of a module or a class.
    return any(matches(code) for code in read_code_objects(module) if code.co_flags & inspect.CO_OPTIMIZED)


TRACER_FUNCTION: Final = Patch(
    "celery.app.trace",
    "celery.app.trace:trace_task.fun",
    _is_in_closure,
    "Celery can take a stopped task for a success, and send its next steps",
    guards_writes=True,
)
PATCHES: Final = (
    TRACER_FUNCTION,
    Patch("celery.app.trace", "celery.app.trace:__trace__", _is_used, TRACER_FUNCTION.effect, guards_writes=True),
    Patch(
        "celery.app.base:pydantic_wrapper",
        "celery.app.base:wrapper.task_fun",
        _is_in_closure,
        "the value of an async task with pydantic=True is not converted",
    ),
    Patch("celery.app", "celery.app.autoretry:_orig_run", _is_used, "autoretry_for does not retry an async task"),
    Patch(
        "celery.app",
        "celery.utils.threads:LocalStack.__ident_func__",
        _exists,
        "an async task has no self.request in another thread",
    ),
    Patch(
        "celery.app",
        "celery.backends.base:_call_task_errbacks",
        _is_used,
        "errbacks with once or exactly_once do not work",
    ),
    Patch(
        "celery_aio_pool",
        "celery_aio_pool:build_async_tracer",
        _exists,
        "tasks run on a second event loop, where no time limit reaches them",
    ),
    Patch(
        "asgiref.sync",
        "asgiref.sync:AsyncToSync.executors",
        _exists,
        "Django's ORM does not work in an async handler or an eager async task",
    ),
    Patch(
        "django.db",
        "django.db.backends.utils:_execute_with_wrappers",
        _is_used,
        "a handler's writes through another connection of Django are not detected",
        guards_writes=True,
    ),
    Patch(
        "django.db",
        "django.utils.connection:_connections",
        _is_used,
        "Django's ORM cannot use a handler's transaction",
        guards_writes=True,
    ),
    Patch(
        "sqlalchemy.orm",
        "sqlalchemy.orm.session:_connection_for_bind",
        _is_used,
        "a session cannot use the transaction of once",
        guards_writes=True,
    ),
    Patch(
        "warnings",
        "warnings:_warn_unawaited_coroutine",
        _exists,
        "a handler's missing await is not detected",
        guards_writes=True,
    ),
)


def check_patches() -> None:
    """Log a warning for each patch that would miss. It is no error, because the application may never need it."""
    for patch in filter(_misses, PATCHES):
        report_missed(patch)


def require_write_guards() -> None:
    """Raise StartRefused if a patch that guards a handler's writes misses, or cannot be checked."""
    for patch in PATCHES:
        if not (patch.guards_writes and _is_needed(patch)):
            continue
        try:
            is_found = patch.is_found(patch.target)
        except Exception as error:  # noqa: BLE001 - a custom loader can raise anything
            raise StartRefused(
                f"the code of {patch.target} cannot be read ({class_name(error)}), and without that name"
                f" {patch.effect}; install the library as ordinary .py or .pyc files"
            ) from None
        if not is_found:
            raise StartRefused(f"a library lacks {patch.target}, so {patch.effect}; {_ADVICE}")


def _is_needed(patch: Patch) -> bool:
    return patch.owner.partition(":")[0] in sys.modules and _exists(patch.owner)


def _misses(patch: Patch) -> bool:
    if not _is_needed(patch):
        return False
    try:
        return not patch.is_found(patch.target)
    except Exception as error:  # noqa: BLE001 - a custom loader can raise anything, which says nothing of the library
        _log.warning("patch not checked", target=patch.target, reason=class_name(error))
        return False


@cache
def report_missed(patch: Patch) -> None:
    """Log the warning, once in each process."""
    _log.warning("patch misses its target", target=patch.target, effect=patch.effect, todo=_ADVICE)
