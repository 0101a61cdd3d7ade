"""Asks a project's database routers what they declare about its other databases. No I/O of our own.

Routers often expect a request or a hint that we do not have. One that raises has declared nothing.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final

from django.apps import apps
from django.db import connections, router

from receiver.django.installed import RECEIVER_APP, database_alias

if TYPE_CHECKING:
    from collections.abc import Callable

_standard_log: Final = getLogger("receiver.once")


@cache
def warn_of_routed_writes(caller: str) -> None:
    """Warn if models are written outside of the transaction of `caller`, which is "once" or "first_time"."""
    for alias, models in routed_writes().items():
        _standard_log.warning("%s: %s; %s", caller, *describe_routed_writes(alias, models))


def routed_writes() -> dict[str, list[str]]:
    """Return the labels of the models that are not written to the receiver's database, by their alias."""
    return {alias: models for alias, models in _routes(router.db_for_write).items() if alias != database_alias()}


def describe_routed_writes(alias: str, models: list[str]) -> tuple[str, str]:
    """Return the risk of writing these models, and what to do about it."""
    names = models[0] if len(models) == 1 else f"{models[0]} and {len(models) - 1} more"
    risk = (
        f"Django writes {names} to {alias!r}, so a key or a receipt in {database_alias()!r} does not keep such rows"
        " from being doubled or lost"
    )
    if _vendor_of(alias) not in {"mysql", "sqlite"}:
        return risk, "make such writes safe to repeat, because first_time needs MySQL"
    return risk, (
        f"write them inside atomic(using={alias!r}), after first_time(connections[{alias!r}], source=..., key=...)."
        f" For its table, {advice_to_migrate(alias)}"
    )


def advice_to_migrate(alias: str) -> str:
    command = f"run `python manage.py migrate --database {alias}`"
    return command if _allows_migrate(alias) else f"let allow_migrate accept the app 'receiver' there, and {command}"


def may_have_messages(alias: str) -> bool:
    return alias != database_alias() and _vendor_of(alias) == "mysql" and _allows_migrate(alias)


def declared_replicas() -> set[str]:
    """Return the aliases that are test mirrors or that routers read from, unless routers also write to them."""
    mirrors = {alias for alias, database in connections.settings.items() if database["TEST"]["MIRROR"]}
    return (mirrors | _routes(router.db_for_read).keys()) - _routes(router.db_for_write).keys()


def _routes(choose_alias: Callable[[Any], str]) -> dict[str, list[str]]:
    routes: dict[str, list[str]] = {}
    for model in apps.get_models() if apps.models_ready else ():
        if model.__module__.startswith(f"{RECEIVER_APP}."):  # the dashboard's model has no table
            continue
        with suppress(Exception):
            if (alias := choose_alias(model)) in connections.settings:
                routes.setdefault(alias, []).append(model._meta.label)  # noqa: SLF001 - documented
    return routes


def _allows_migrate(alias: str) -> bool:
    with suppress(Exception):
        return bool(router.allow_migrate(alias, "receiver"))
    return False


def _vendor_of(alias: str) -> str | None:
    with suppress(Exception):  # a process need not have the driver of a database that it never uses
        return str(connections[alias].vendor)
    return None
