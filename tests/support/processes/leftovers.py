"""A plugin of pytest that ends every process of a run with xdist, also after Ctrl-C, SIGTERM or a closed terminal.

An interrupted worker may never reach its fixtures' clean-up. So xdist's controller adopts what the workers leave, and
ends it last. It only knows its own descendants, so other runs are safe.

Without xdist, this does nothing: it would take exit codes away from tests, and their forks would inherit its handlers.
"""

from __future__ import annotations

import os
import signal
import threading
import time
from contextlib import suppress

import pytest

from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.processes.guard import GRACE_S, ONCE_S, SIGNALS, Orphans

_REAP_EVERY_S = 0.05
_TRACK_EVERY_S = 0.5


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes(config: pytest.Config) -> None:
    config.add_cleanup(Leftovers().end)


class Leftovers:
    def __init__(self) -> None:
        self._orphans = Orphans()
        self._interrupted_at = float("-inf")
        self._ended = threading.Event()
        self._watcher = threading.Thread(target=self._watch, name="leftovers", daemon=True)
        self._watcher.start()
        for number in SIGNALS:
            if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                signal.signal(number, self._interrupt)

    def end(self) -> None:
        self._ended.set()
        self._watcher.join()
        self._orphans.end(GRACE_S, told=None)
        # This also removes the data of killed servers, which would stay in memory until the next run.
        Cache(cache_root(os.environ)).new_run().remove()

    def _interrupt(self, *_: object) -> None:
        """Stop the run. make and shells repeat a signal, which must not break the clean-up."""
        if not self._ended.is_set() and time.monotonic() > self._interrupted_at + ONCE_S:
            self._interrupted_at = time.monotonic()
            raise KeyboardInterrupt

    def _watch(self) -> None:
        """Reap adopted processes as init would, because a zombie looks alive to kill(2)."""
        while not self._ended.wait(_REAP_EVERY_S):
            self._orphans.track(every_s=_TRACK_EVERY_S)
            with suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
