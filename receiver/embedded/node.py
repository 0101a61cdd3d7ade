"""Run the node of an embedded Orbit as a child process, and restart it whenever it exits or hangs.

This process holds the listening socket. So the address stays the same when the node is restarted, connections wait
meanwhile instead of being refused, and no other program can take the port and get the token.
"""

from __future__ import annotations

import socket
import threading
from typing import TYPE_CHECKING, Final

from orbit.protocol.embedded import RESTORED, Serve
from orbit.protocol.json.values import Secret
from orbit.runtime import advice
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import TICK_S
from receiver.core.config.names import DSN_VARIABLE
from receiver.core.restore.halt import halt_after_restore
from receiver.embedded.child import EmbeddedFailed, GivenUp, ServerProcess, close_in_forks
from receiver.embedded.liveness import is_silent

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

RESTART_PAUSE_S: Final = 1.0

_log: Final = get_logger(__name__)


class EmbeddedNode:
    """A supervised node. The methods block.

    If the node has exited because its database was restored from a backup, this process ends too.
    """

    def __init__(self, variables: Mapping[str, str], *, background: bool, log_level: str, connections: int) -> None:
        """Open the listening socket. Raises OSError.

        Only with `background` does the node also run its periodic jobs: expiring leases, firing schedules and removing
        old tasks.
        """
        self._variables = dict(variables)
        self._listener = socket.create_server(("127.0.0.1", 0))
        # Accepted sockets inherit this. Without it, the body of each answer would wait for a delayed TCP ACK.
        self._listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        close_in_forks(self._listener)
        self._address = self._listener.getsockname()
        self.url = f"http://127.0.0.1:{self._address[1]}"
        self.token = Secret.new()
        self._request = Serve(
            dsn_variable=DSN_VARIABLE,
            log_level=log_level,
            listener=self._listener.fileno(),
            token=self.token.reveal(),
            background=background,
            program=advice.program,  # what the user types instead of `receiver`, for advice in the node's messages
            connections=connections,
        )
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._child: ServerProcess | None = None
        """The process that has last become ready. One that is still starting is only a local variable of `_start`."""
        self._supervisor = threading.Thread(target=self._supervise, name="receiver-node", daemon=True)
        self._watcher = threading.Thread(target=self._kill_when_hung, name="receiver-node-watch", daemon=True)

    def start(self, give_up: Callable[[], object]) -> str:
        """Start the node, and return the queue's id as soon as it accepts connections.

        Raises EmbeddedFailed, OSError, and GivenUp as soon as `give_up` returns true.
        """
        queue_id = self._start(give_up)
        self._supervisor.start()
        self._watcher.start()
        return queue_id

    def stop(self) -> None:
        """End the node, and wait for that. Safe to repeat."""
        with self._lock:
            self._stopping.set()
        if self._child is not None:
            self._child.stop()
        if self._supervisor.is_alive():
            self._supervisor.join()
        self._listener.close()  # this also ends a request for which the watcher waits
        if self._watcher.is_alive():
            self._watcher.join()

    def _start(self, give_up: Callable[[], object]) -> str:
        child = ServerProcess(self._request, self._variables)
        try:
            queue_id = child.answer(give_up)
            with self._lock:
                if self._stopping.is_set():
                    raise GivenUp
                self._child = child
        except BaseException:
            child.stop()
            raise
        return queue_id

    def _supervise(self) -> None:
        while self._child is not None:
            exit_code = self._child.wait()
            if self._stopping.is_set():
                return
            if exit_code == RESTORED:
                halt_after_restore()
            self._child.stop()
            _log.error("the embedded node has ended", exit_code=exit_code, effect="it is started again")
            self._restart()

    def _kill_when_hung(self) -> None:
        """The supervisor then starts another node. A start is not watched, because it may wait for a restore."""
        while not self._stopping.wait(TICK_S):
            child = self._child
            if child is not None and not child.has_ended() and is_silent(self._address, child.has_ended):
                _log.error("the embedded node hangs", effect="it is killed, and started again")
                child.kill()

    def _restart(self) -> None:
        logged_reason = None
        while not self._stopping.is_set():
            try:
                self._start(self._stopping.is_set)
            except GivenUp:
                return
            except (EmbeddedFailed, OSError) as error:
                if str(error) != logged_reason:
                    _log.error("the embedded node cannot start", reason=(logged_reason := str(error)))
                self._stopping.wait(RESTART_PAUSE_S)
            else:
                _log.info("the embedded node runs again")
                return
