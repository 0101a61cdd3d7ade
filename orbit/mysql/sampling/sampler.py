"""Take a sample when a lane first needs one, and again after a change of the server's values or the frameworks."""

from __future__ import annotations

import asyncio
import logging
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from orbit.mysql.errors import Kind, StatementFailed, means_outage
from orbit.mysql.sampling.frameworks import errno_of_any_driver, ready_hooks

if TYPE_CHECKING:
    from orbit.mysql.connection.application import Sample
    from orbit.mysql.connection.hosts import Hosts
    from orbit.mysql.dsn import DSN
    from orbit.mysql.sampling.frameworks import SampleHook

_UNREADABLE: Final = "cannot read the application's session settings"
_NOT_RENEWED: Final = "%s; this connection gives handlers the earlier settings"

_log: Final = logging.getLogger(__name__)


class Sampler:
    """Keeps the sample for the lanes of one database. They share one thread at a time, which cannot be ended."""

    def __init__(self) -> None:
        self._sample: Sample | None = None
        self._sampled_defaults: str | None = None
        self._asked_hooks: tuple[SampleHook, ...] = ()
        self._running: Future[Exception | None] | None = None

    async def sample(self, dsn: DSN, server_defaults: str, renewal_s: float) -> Sample | None:
        """Return the sample, or None if the application has no settings of its own. Safe to cancel.

        Raises StatementFailed if the first sample cannot be taken. If a later one fails, or takes more than
        `renewal_s`, the earlier one stands in. The application's open connections still have those values too.
        """
        hooks = ready_hooks()
        is_renewal = self._sampled_defaults is not None and hooks == self._asked_hooks
        if (is_renewal and server_defaults == self._sampled_defaults) or not (dsn.session or hooks):
            return self._sample
        if self._running is None or self._running.done():
            self._running = self._start(dsn, server_defaults, hooks)
        finished = asyncio.wrap_future(self._running)
        if is_renewal:
            await _wait_for_renewal(finished, renewal_s)
        elif (error := await finished) is not None:
            raise _explain(error)
        return self._sample

    def _start(self, dsn: DSN, server_defaults: str, hooks: tuple[SampleHook, ...]) -> Future[Exception | None]:
        from orbit.mysql.sampling.sample import take_sample  # most processes take none

        def run() -> None:
            try:
                self._sample = take_sample(dsn, hooks)
                self._sampled_defaults, self._asked_hooks = server_defaults, hooks
            except Exception as error:  # noqa: BLE001 - the application's code can raise anything
                finished.set_result(error)
            else:
                finished.set_result(None)

        finished: Future[Exception | None] = Future()
        finished.set_running_or_notify_cancel()  # so that a waiter's cancellation does not reach it
        threading.Thread(target=run, name="mysql-sample", daemon=True).start()
        return finished


_samplers: Final[WeakKeyDictionary[Hosts, Sampler]] = WeakKeyDictionary()


def sampler_for(hosts: Hosts) -> Sampler:
    """Return the sampler that all lanes with these hosts share."""
    return _samplers.setdefault(hosts, Sampler())


async def _wait_for_renewal(finished: asyncio.Future[Exception | None], timeout_s: float) -> None:
    """Warn if the renewal fails or is late. A connection asks only once, so it also warns only once."""
    try:
        if (error := await asyncio.wait_for(finished, timeout_s)) is not None:
            _log.warning(_NOT_RENEWED, str(_explain(error)))
    except TimeoutError:
        _log.warning(_NOT_RENEWED, f"{_UNREADABLE} within {timeout_s:g} s")


def _explain(error: Exception) -> StatementFailed:
    """Convert the error of any driver. Its message is left out, because it can quote the application's SQL."""
    errno = errno_of_any_driver(error)
    cause = type(error).__name__ if errno is None else f"error {errno}"
    if errno is not None and means_outage(errno):
        return StatementFailed(None, Kind.BACK_OFF, f"{_UNREADABLE}, because its connection failed with {cause}")
    advice = "check init_command, sql_mode, collation, and any code that runs when the application connects"
    return StatementFailed(None, Kind.CONFIGURATION, f"{_UNREADABLE} ({cause}); {advice}")
