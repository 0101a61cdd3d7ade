"""`Receiver`, which runs a receiver as a library inside an asyncio program.

It does the work of `receiver consume` in a background task. Unlike that command, it leaves signal handling, the logging
configuration and systemd to the program.

Two attributes tell a `Receiver`'s state:

not started    `_task` is None
starting       `_task` runs, and `_monitor` is None; `__aenter__` waits for the start-up checks
running        `_task` runs, and `_monitor` is set; this includes the time in which `__aexit__` lets it finish
ended          `_task` is done, after the block or after an error; the receiver can then be entered again
"""

from __future__ import annotations

import asyncio
import os
from contextlib import nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Self

from orbit.mysql.allowance import Allowance
from orbit.runtime.advice import as_typed
from orbit.runtime.records import enable_loggers
from orbit.runtime.shutdown import Shutdown
from orbit.sdk import InvalidConfiguration
from orbit.sdk.greenlets import separate_loops
from receiver import features
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.consume.run import consume
from receiver.core.consume.subscription import resolve_subscription
from receiver.core.fatal_errors import describe_fatal_error, log_fatal_error
from receiver.core.ignored_settings import warn_of_ignored_settings
from receiver.core.settings import SETTINGS_ERRORS, settings_from_arguments
from receiver.core.setup.patches import check_patches

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.sdk import Credentials
    from receiver.core.handler.call import OnResult
    from receiver.core.observe.monitor import Monitor


class Receiver:
    """Stores the results of one subscription while its `async with` block lasts.

    Entering checks Orbit and the database, and raises an error if something is wrong. Leaving finishes the running
    transactions within 10 s. In between, outages are waited out. An error that ends the receiver, such as a revoked
    credential, does not cancel the block. The error is logged, `problems` reports it, and `wait` raises it. If `wait`
    has not raised it, leaving the block does.
    """

    def __init__(
        self,
        handler: OnResult | None = None,
        *,
        dsn: str | None = None,
        url: str | None = None,
        credentials: Credentials | None = None,
        subscription_id: str | None = None,
        name: str | None = None,
        max_connections: int | None = None,
        variables: Mapping[str, str] = os.environ,
    ) -> None:
        """Read what is left out from `variables`, as `receiver consume` does. Raises InvalidConfiguration."""
        try:
            variables = {
                **variables,
                **features.variables(variables, dsn, stores_results=handler is None, sets_up=False),
            }
        except SETTINGS_ERRORS as error:
            raise InvalidConfiguration(str(error)) from None
        self._settings = settings_from_arguments(
            variables,
            handler,
            credentials,
            dsn=dsn,
            url=url,
            subscription_id=subscription_id,
            name=name,
            max_connections=max_connections,
        )
        self._shutdown = Shutdown()
        self._task: asyncio.Task[None] | None = None
        self._monitor: Monitor | None = None
        self._is_outcome_unreported = False
        """True until `wait` has told the caller how the background task ended."""

    @property
    def running(self) -> bool:
        """Whether the receiver has started, has not ended, and does not hang.

        This stays true in outages, so it suits a liveness probe.
        """
        return self._monitor is not None and self._is_active and self._monitor.hangs.restart_reason() is None

    @property
    def _is_active(self) -> bool:
        return self._task is not None and not self._task.done()

    async def problems(self) -> dict[str, str]:
        """Return why results cannot be stored now, keyed by the checks of `/readyz`. Empty if all is well.

        Safe to cancel.
        """
        if self._monitor is not None and self._is_active:
            return {name: text for name, text in (await self._monitor.checks()).items() if text is not None}
        task = self._task
        error = task.exception() if task is not None and task.done() and not task.cancelled() else None
        return {"receiver": "not running" if error is None else as_typed(describe_fatal_error(error))}

    async def wait(self) -> None:
        """Wait until the receiver has ended, and raise the error that ended it. Cancelling this does not stop it."""
        task = self._task
        if task is None:
            raise RuntimeError("the receiver has not been started; use `async with`")
        await asyncio.wait([task])
        self._is_outcome_unreported = False
        if not task.cancelled():
            task.result()

    async def __aenter__(self) -> Self:
        """Start. While Orbit answers that it is not available yet, wait. If this is cancelled, nothing stays open."""
        if self._is_active:
            raise RuntimeError("this receiver is already running; create one for each subscription")
        separate_loops()
        enable_loggers()  # by default, the program's `dictConfig` disables all loggers that exist before it
        warn_of_weak_tls(self._settings.dsn)
        check_patches()
        warn_of_ignored_settings(self._settings.handler)
        self._shutdown, self._monitor, self._is_outcome_unreported = Shutdown(), None, True
        started: asyncio.Future[Monitor] = asyncio.get_running_loop().create_future()
        task = self._task = asyncio.create_task(self._run(started), name="receiver")
        await _wait_or_cancel(task, started)
        if task.done():  # it has ended during the start, so raise its error
            await self.wait()
        else:
            self._monitor = started.result()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Drain. If this is cancelled, stop at once: deliveries that were not acknowledged come again."""
        assert self._task is not None
        self._shutdown.drain.set()
        await _wait_or_cancel(self._task)
        error = None if self._task.cancelled() else self._task.exception()
        # An exception of the block takes precedence. The receiver's error has been logged.
        if error is not None and self._is_outcome_unreported and kind is None:
            raise error

    async def _run(self, started: asyncio.Future[Monitor]) -> None:
        """Consume until the shutdown. `started` gets the receiver's monitor once its start-up checks have passed."""

        def report_ready(monitor: Monitor) -> nullcontext[None]:
            started.set_result(monitor)
            return nullcontext()

        # An Allowance (the connection limit) belongs to one event loop, and a restart may happen in another loop.
        settings = replace(self._settings, allowance=Allowance(self._settings.allowance.most))
        try:
            settings = await resolve_subscription(settings)
            await consume(settings, self._shutdown, while_ready=report_ready)
        except Exception as error:
            log_fatal_error(error, settings.subscription_id)
            raise


async def _wait_or_cancel(task: asyncio.Task[None], *others: asyncio.Future[Any]) -> None:
    """Wait until `task` or one of `others` is done. If this is cancelled, cancel `task` and wait for its end."""
    try:
        await asyncio.wait([task, *others], return_when=asyncio.FIRST_COMPLETED)
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.wait([task])
        raise
