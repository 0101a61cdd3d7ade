"""Start and stop the child process of an embedded Orbit.

The request and its answer pass through a socket pair, the *link*. The child exits when the link is closed, so it also
ends when this process dies.
"""

from __future__ import annotations

import os
import selectors
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Final
from weakref import WeakSet

import msgspec

from orbit.protocol.embedded import MODULE, Answer, CurrentDSN, Failed, Serve
from orbit.runtime.process.pairs import private_pair
from orbit.runtime.variables import PAGE_TOKENS
from receiver.core.config.logins import has_login_backend, load_dsn
from receiver.core.setup import StartRefused
from receiver.encryption.keys import KEYS_VARIABLES

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit.mysql.dsn import DSN
    from orbit.protocol.embedded import Request

_STOP_TIMEOUT_S: Final = 3.0
"""The child exits sooner than this by itself, unless it is frozen."""
_POLL_INTERVAL_S: Final = 0.1
_PARENT_ONLY_VARIABLES: Final = ("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", *KEYS_VARIABLES, *PAGE_TOKENS)

_sockets_to_close_in_forks: Final[WeakSet[socket.socket]] = WeakSet()


class EmbeddedFailed(StartRefused):
    """The embedded Orbit cannot be installed or started."""


class GivenUp(Exception):
    """The caller has stopped waiting for the answer."""


def close_in_forks(sock: socket.socket) -> None:
    """Have forks of this process close their copy of a socket. A fork with the link would keep the child alive."""
    _sockets_to_close_in_forks.add(sock)


def _make_socket_pair() -> tuple[socket.socket, socket.socket]:
    pair = private_pair()
    for sock in pair:
        close_in_forks(sock)
    return pair


def _close_inherited() -> None:
    for sock in _sockets_to_close_in_forks:
        sock.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)


class ServerProcess:
    """One child process with the server's program. The methods block.

    A request to serve has a secret token, and the descriptor of the listening socket, which the child inherits. The
    request goes through the link, so that the token is in no command line or environment.
    """

    def __init__(self, request: Request, variables: Mapping[str, str]) -> None:
        """Start the process, with `variables` as its environment. Raises OSError."""
        self._link, child_link = _make_socket_pair()
        self._link.setblocking(True)
        environment = {name: value for name, value in variables.items() if name not in _PARENT_ONLY_VARIABLES}
        descriptors = [child_link.fileno(), *([request.listener] if isinstance(request, Serve) else [])]
        with ExitStack() as child_sockets:
            child_sockets.enter_context(child_link)
            if has_login_backend(variables):
                dsn = load_dsn(variables)
                login_link, child_login_link = _make_socket_pair()
                descriptors.append(child_sockets.enter_context(child_login_link).fileno())
                request = msgspec.structs.replace(request, logins=child_login_link.fileno())
                _start_login_thread(login_link, dsn)
            self._link.sendall(msgspec.json.encode(request) + b"\n")
            self._process = subprocess.Popen(  # noqa: S603 - our own program
                # With -P, a folder of the project, such as its alembic/, hides no library.
                [sys.executable, "-P", "-m", MODULE, str(child_link.fileno())],
                env=environment | {"ORBIT_TABLES": "embedded"},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=descriptors,
                start_new_session=True,  # Ctrl-C is only for the parent, also while the child is still starting
            )

    def answer(self, give_up: Callable[[], object] = lambda: False) -> str:
        """Wait for the child's answer, and return the id of the queue.

        Raises EmbeddedFailed, and GivenUp as soon as `give_up` returns true.
        """
        with selectors.DefaultSelector() as selector:
            selector.register(self._link, selectors.EVENT_READ)
            while not selector.select(_POLL_INTERVAL_S):
                if give_up():
                    raise GivenUp
        try:
            with self._link.makefile("rb") as lines:
                line = lines.readline()
        except ConnectionResetError:  # it has not even read the request
            line = b""
        if not line:
            raise EmbeddedFailed(f"the process of the embedded Orbit has ended with {self._process.wait()}")
        answer: Answer = msgspec.json.decode(line, type=Answer)
        if isinstance(answer, Failed):
            raise EmbeddedFailed(answer.reason, wrong_setting=answer.wrong_setting)
        return answer.queue_id

    def wait(self) -> int:
        """Wait for the end of the process, and return its exit code, which is negative after a signal."""
        return self._process.wait()

    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def kill(self) -> None:
        """End the process even if it is frozen, and do not wait."""
        self._process.kill()

    def stop(self) -> None:
        """End the process, and wait for that. Safe to repeat."""
        self._link.close()
        try:
            self._process.wait(_STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def _start_login_thread(link: socket.socket, dsn: DSN) -> None:
    """Start a thread that tells the child how to log in to MySQL, each time that it asks.

    This is for credentials that come from Django's database backend, because the child has no Django.
    """
    link.setblocking(True)
    threading.Thread(target=_answer_login_requests, args=[link, dsn], name="receiver-node-logins", daemon=True).start()


def _answer_login_requests(link: socket.socket, dsn: DSN) -> None:
    with suppress(OSError), link:
        while link.recv(1):  # each byte is one request, and `dsn.now()` has the login that is valid at this moment
            link.sendall(msgspec.json.encode(CurrentDSN(dsn.now().render())) + b"\n")
