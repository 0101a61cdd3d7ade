"""The internal plugin interface by which another framework adds its tasks to an App. Celery and `django.tasks` use it.

Every process that imports `receiver` loads the extensions, so each imports its framework only when that is in use.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, Protocol, TypeVar

from receiver.core.handler.adapters import ADAPTERS

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping
    from contextlib import AbstractAsyncContextManager

    from orbit.mysql.pool import LanePool
    from orbit.protocol.http.permissions import Permission
    from orbit.runtime.shutdown import Shutdown
    from receiver.core.settings import ConsumeSettings

AppT = TypeVar("AppT")
"""Always `App`. It is a type parameter to avoid an import cycle, because the module of `App` imports this one."""


class StartRefused(Exception):
    """A worker must not take tasks now. The message says why, and what to do. A later start may succeed."""


class WorkOptions(NamedTuple):
    """The options of `receiver work` that win over a framework's own settings. None means that one was not given."""

    concurrency: int | None
    processes: bool | None
    hostname: str | None
    beat: bool = False
    scheduler: str | None = None


class IgnoredSetting(NamedTuple):
    """A setting or a task option that has no effect. `todo` tells the user what to do about it."""

    reason: str
    todo: str


class Companion(Protocol):
    """A framework's own services, such as Celery's beat, which run beside the worker of `receiver work`."""

    hostname: str
    """The worker's name in the framework."""
    waits_for_tasks: bool
    """Whether a graceful shutdown (a drain) lasts until the running tasks end, unless the command limits it."""

    async def check_start(self, lanes: LanePool) -> None:
        """Raise StartRefused or DatabaseError if the worker must not start. Safe to cancel."""

    def serving(
        self, shutdown: Shutdown, settings: ConsumeSettings, lanes: LanePool
    ) -> AbstractAsyncContextManager[None]:
        """Return a context that lasts from the worker's start until the end of its drain."""


class Extension(Generic[AppT]):
    """The hooks of one framework. They do nothing for an App that does not use it, and can raise SettingsError."""

    def app_for(self, found: object) -> AppT | None:
        """Return the App that stands for one of the framework's objects, or None for any other object."""

    def before_discovery(self, project: AppT) -> None:
        """Prepare `project`, the App of a Django project, whose modules with tasks are about to be imported."""

    def after_discovery(self, project: AppT) -> None:
        """Attach the framework to a Django project's App, after the modules with tasks have been imported."""

    def add_tasks(self, app: AppT) -> None:
        """Give the App the tasks that the framework has got since the last call."""

    def permissions(self, app: AppT) -> Collection[Permission]:
        """Return the permissions in Orbit that the credential of `receiver work` needs for the framework."""
        return ()

    def ignored(self, app: AppT, checked: Collection[str]) -> Iterable[IgnoredSetting]:
        """Return the options that were meant for us but have no effect, such as misspelt ones.

        Skip the settings named in `checked`, which the caller has already examined.
        """
        return ()

    def encryption_options(self, app: AppT) -> Mapping[str, object]:
        """Return the option `encrypted` of the framework's tasks, by their names."""
        return {}

    def only_sends_task(self, callback: object) -> bool:
        """Whether a callback of Django's `on_commit` only sends a task, which would join an open transaction."""
        return False

    def prepare_worker(self, app: AppT, options: WorkOptions) -> Companion | None:
        """Apply the framework's settings to the App's worker. Raises InvalidConfiguration."""


EXTENSIONS: Final[list[Extension[Any]]] = []


def register(extension: Extension[Any]) -> None:
    """Let every App call this extension's hooks, and let users name the framework's objects in RECEIVER_HANDLER."""
    EXTENSIONS.append(extension)
    ADAPTERS.append(extension.app_for)
