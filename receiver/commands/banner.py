"""What a worker says about itself when it begins to take tasks."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from orbit.runtime.task_logs import escaped
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.service import registry_of
from receiver.app.extension import EXTENSIONS
from receiver.commands.run import say
from receiver.encryption.keys import encrypts_all

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.runtime.monitor import Address
    from orbit.sdk import OrbitClient
    from receiver.app.definition import App
    from receiver.consume.run import ServePage
    from receiver.observe.monitor import Monitor
    from receiver.settings import ConsumeSettings

_log: Final = get_logger("receiver.commands.work")  # the logger that `working` has always had


class Banner:
    """The log event `working` for programs, and at a terminal a few plain lines for people."""

    def __init__(self, app: App, name: str) -> None:
        self._app, self._name = app, name
        self._page_url: str | None = None

    def naming(self, page: ServePage | None) -> ServePage | None:
        """Return `page`, which now tells the banner its address. With port 0, that is only known once it listens."""
        if page is None:
            return None

        @asynccontextmanager
        async def serve(settings: ConsumeSettings, client: OrbitClient, monitor: Monitor) -> AsyncIterator[Address]:
            async with page(settings, client, monitor) as bound:
                self._page_url = f"http://{bound}/"
                yield bound

        return serve

    def show(self, settings: ConsumeSettings) -> None:
        """Log the event. As in Celery, a terminal gets its lines whatever the log's level is."""
        app = self._app
        tasks, processes = len(app.served_tasks()), registry_of(app).processes
        queues = ", ".join(sorted(app.queues or app.queue_names))
        database = str(settings.dsn)  # without the password
        counts = {"tasks": tasks, "concurrency": app.concurrency, "processes": processes}
        encrypted = _count_encrypted(app)
        if not sys.stderr.isatty():
            _log.info(
                "working",
                **counts,
                name=self._name,
                queues=queues,
                database=database,
                page=self._page_url,
                encrypted=encrypted,
            )
            return
        _log.info("working", **counts, encrypted=encrypted)
        lines = {
            "worker": self._name,
            "queues": queues,
            "tasks": f"{tasks}, of which {encrypted} encrypted",
            "slots": f"{app.concurrency}, in {'child processes' if processes else 'threads'}",
            "database": f"{database}, with {'an embedded' if settings.embedded else 'a separate'} Orbit",
            "page": self._page_url,
        }
        say("\n".join(f"    {label:<10}{escaped(text)}" for label, text in lines.items() if text))


def _count_encrypted(app: App) -> int:
    """Count the served tasks that are encrypted by their option or by the setting for all tasks."""
    options: dict[str, object] = {task.name: task._encrypted for task in app.tasks}  # noqa: SLF001 - hidden from users only
    for extension in EXTENSIONS:
        options.update(extension.encryption_options(app))
    try:
        by_default = encrypts_all()
    except InvalidConfiguration:  # the start has warned of it
        by_default = False
    served = [options.get(name) for name in app.served_tasks()]
    return sum(option if isinstance(option, bool) else by_default for option in served)
