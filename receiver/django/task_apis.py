"""Hide the differences between the two packages that offer Django's tasks: `django.tasks` and `django_tasks`.

The second is the backport for Django before version 6. Each has its own classes, exceptions and signals. With Django 6,
a project can use both, on the same setting TASKS, so our backend must answer each caller with the caller's own classes.
"""

from __future__ import annotations

import re
import sys
from functools import cache
from importlib import import_module, metadata
from traceback import walk_stack
from typing import Any, Final

import django

_DJANGO_PACKAGE: Final = "django.tasks"
_BACKPORT_PACKAGE: Final = "django_tasks"
_OLDEST_BACKPORT: Final = (0, 12)
"""Earlier ones have other fields and statuses than Django."""


class TasksApi:
    """What the backend needs of one package, under the same names for both."""

    def __init__(self, package: str) -> None:
        self.task_backends: Any = import_module(package).task_backends
        self.base: Any = import_module(f"{package}.base")
        self.signals: Any = import_module(f"{package}.signals")
        self.BaseTaskBackend: Any = import_module(f"{package}.backends.base").BaseTaskBackend
        self.normalize_json: Any = self.base.normalize_json
        exceptions, suffix = import_module(f"{package}.exceptions"), "Error" if package == _BACKPORT_PACKAGE else ""
        self.InvalidTask: type[Exception] = getattr(exceptions, f"InvalidTask{suffix}")
        self.InvalidTaskBackend: type[Exception] = getattr(exceptions, f"InvalidTaskBackend{suffix}")
        self.TaskResultDoesNotExist: type[Exception] = exceptions.TaskResultDoesNotExist


def default_api() -> TasksApi:
    """Return Django's own package if it has one, else the backport. Raises ImportError, which names what is needed."""
    return _load_api(_DJANGO_PACKAGE if django.VERSION >= (6,) else _BACKPORT_PACKAGE)


def calling_api() -> TasksApi:
    """Return the package that is instantiating a backend right now. Raises ImportError for a backport that is too old.

    Both call the same class with the same arguments, so only the stack tells them apart.
    """
    for frame, _ in walk_stack(sys._getframe()):  # noqa: SLF001 - documented, in spite of its name
        if (module := frame.f_globals.get("__name__")) in (_DJANGO_PACKAGE, _BACKPORT_PACKAGE):
            return _load_api(module)
    return default_api()


def find_api(task: object) -> TasksApi | None:
    for package in (_DJANGO_PACKAGE, _BACKPORT_PACKAGE):
        if isinstance(task, getattr(sys.modules.get(f"{package}.base"), "Task", ())):
            return _load_api(package)
    return None


@cache
def _load_api(package: str) -> TasksApi:
    if package == _BACKPORT_PACKAGE:
        _require_backport()
    api = TasksApi(package)
    if django.VERSION < (6,):
        # Django registers the checks of backends at its import. The backport only does so in INSTALLED_APPS.
        import_module(f"{package}.checks")
    return api


def _require_backport() -> None:
    needs = "receiver.django.tasks.Backend needs"
    backport = "django-tasks {}.{} or newer".format(*_OLDEST_BACKPORT)
    try:
        version = metadata.version("django-tasks")
    except metadata.PackageNotFoundError:
        raise ImportError(
            f"{needs} Django 6.0 or newer, not {django.get_version()}, or else the package {backport}"
        ) from None
    if tuple(map(int, re.findall(r"\d+", version)[:2])) < _OLDEST_BACKPORT:
        raise ImportError(f"{needs} {backport}, not {version}; Wagtail allows that since its release 7.3.1")
