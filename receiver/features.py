"""The optional features, and when each is in use. The core reaches them only through this module.

Each has a module `hooks` with its `Feature`. Any of their folders may be absent, and the core then works without it.
"""

from __future__ import annotations

import os
import sys
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from receiver.core.after_import import call_after_import

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from receiver.core.feature import Feature, Project


def _has_app() -> bool:
    return "receiver.app.definition" in sys.modules


def _has_django() -> bool:
    return "django.conf" in sys.modules or "DJANGO_SETTINGS_MODULE" in os.environ


def _may_encrypt() -> bool:
    variables = ("RECEIVER_ENCRYPTION_KEYS", "RECEIVER_ENCRYPTION_KEYS_FILE", "RECEIVER_ENCRYPT_ALL")
    return _has_django() or any(name in os.environ for name in variables)


_IS_IN_USE: Final[dict[str, Callable[[], bool]]] = {
    "outbox": lambda: True,  # any process can have written tasks, so each receiver relays them
    "encryption": _may_encrypt,
    "embedded": lambda: "receiver.django.embedded" in sys.modules or not os.environ.get("ORBIT_URL", "").strip(),
    "flows": _has_app,
    "app": _has_app,
    "django": _has_django,
    "celery": lambda: "celery" in sys.modules,
    "receipts": lambda: False,  # this and the next only have hooks for stored rows
    "tracking": lambda: False,
}
"""Hooks are called in this order. `Cleaner` says why retention depends on it."""


def in_use() -> list[Feature]:
    """Return the features that this process uses so far. An import of the application's code can add some."""
    return [feature for name, is_in_use in _IS_IN_USE.items() if is_in_use() and (feature := _load(name))]


def installed() -> list[Feature]:
    """Return all features, for work on stored rows, which a process with any of them can have written."""
    return [feature for name in _IS_IN_USE if (feature := _load(name))]


@cache
def _load(name: str) -> Feature | None:
    try:
        feature: Feature = import_module(f"receiver.{name}.hooks").Hooks()
    except ModuleNotFoundError as error:
        if error.name != f"receiver.{name}":
            raise
        return None
    return feature


def as_handler(candidate: Any) -> Any:
    """Return the App for a framework's object, and anything else as it is. Raises SettingsError."""
    return candidate if (app := app_for(candidate)) is None else app


def app_for(candidate: object) -> object | None:
    """Return the App that this object is or stands for, or None. Raises SettingsError."""
    return next((app for feature in in_use() if (app := feature.app_for(candidate)) is not None), None)


def project() -> Project | None:
    """Return the project of a framework that has set the receiver up in this process, or None."""
    return next(filter(None, (feature.project() for feature in in_use())), None)


def variables(given: Mapping[str, str], dsn: object = None, *, stores_results: bool, sets_up: bool) -> dict[str, str]:
    """Return what `Feature.variables` adds to the given ones."""
    added: dict[str, str] = {}
    for feature in in_use():
        added |= feature.variables(given, dsn, stores_results=stores_results, sets_up=sets_up)
    return added


def has_user_code(handler: Any) -> bool:
    """Whether a handler runs code of the user on a connection of ours. An ordinary task has its own."""
    return bool(getattr(handler, "has_exactly_once", False)) or has_result_functions(handler)


def has_result_functions(handler: Any) -> bool:
    """Whether a handler passes results to a function of the user. With Celery, it also has some of ours."""
    from receiver.core.handler.router import Router, has_functions

    if not isinstance(handler, Router):
        return handler is not None
    if getattr(handler, "celery", None) is None:
        return has_functions(handler)
    return bool(import_module("receiver.celery.worker.user_functions").has_user_functions(handler))


def patch_celery_when_imported() -> None:
    """`receiver.celery.running.eager_hook` says why this cannot wait for a hook."""

    def patch() -> None:
        if _load("celery"):
            import_module("receiver.celery.running.eager_hook").patch_apply_methods()

    call_after_import("celery.app.task", patch)


def _hook_into_django() -> None:
    """Django's ORM must join a handler's transaction even if the project has not installed our app."""
    if _load("django"):
        import_module("receiver.django.connection_store").install_hooks()


call_after_import("django.db", _hook_into_django)
