"""Where each new connection gets its user and password, if they can change while the program runs.

The source is a file, or a function of the application that may ask a service for a token. It can block or fail, so it
runs in a thread, and nobody waits for it without a deadline. If it fails or times out, its last answer is used, which
may still be valid.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import os
import threading
import time
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, Protocol, TypeVar
from weakref import WeakSet

if TYPE_CHECKING:
    from collections.abc import Callable

ANSWER_S: Final = 10.0
"""A call of the source that takes longer is given up, and the next connection makes another one."""
MOST_CALLS: Final = 16
"""A thread cannot be ended. While so many calls hang, no other one is made."""

_log: Final = logging.getLogger(__name__)


class Account(Protocol):
    """The part of a DSN that this module reads."""

    @property
    def user(self) -> str: ...

    @property
    def password(self) -> str: ...


AccountT = TypeVar("AccountT", bound=Account)


class _Call(NamedTuple):
    ended: Future[None]
    deadline: float

    @property
    def left_s(self) -> float:
        return max(0.0, self.deadline - time.monotonic())


class Login(Generic[AccountT]):
    """The DSN as its source has it now. Any thread and any event loop can use it.

    Connections that are opened at the same time share one call of the source. Each problem is logged once.
    """

    def __init__(self, read: Callable[[], AccountT], source: str, first: AccountT, *, logs_changes: bool) -> None:
        """`read` raises ValueError with a message that has no secrets. `first` stands in until it has answered."""
        self._read = read
        self._source = source
        self._last = first
        self._logs_changes = logs_changes
        self._failure = ""
        self._calls: list[_Call] = []
        """The newest call, after the earlier ones that still hang."""
        with _starting:
            _all.add(self)

    def __repr__(self) -> str:
        return "Login(…)"

    @property
    def problem(self) -> str:
        """Why the last answer may be out of date, or an empty text."""
        return self._silence if self._calls and not self._calls[-1].ended.done() else self._failure

    def now(self) -> AccountT:
        """Ask the source, and block for at most ANSWER_S."""
        call = self._ask()
        wait([call.ended], call.left_s)
        return self._last

    async def before(self, deadline: float) -> AccountT:
        """Ask the source, and return before `deadline` (loop time). Safe to cancel."""
        call = self._ask()
        left_s = deadline - asyncio.get_running_loop().time()
        # Leave time to try the last password. Without one, only the answer can help.
        if limit_s := min(call.left_s, left_s / 2 if self._last.password else left_s):
            with suppress(TimeoutError):
                async with asyncio.timeout(limit_s):
                    await asyncio.wrap_future(call.ended)
        return self._last

    @property
    def _silence(self) -> str:
        return f"{self._source}: has not given the user and the password in time"

    def _ask(self) -> _Call:
        with _starting:
            if self._calls and not (newest := self._calls[-1]).ended.done():
                if newest.left_s:
                    return newest
                self._failed(self._silence)
            hanging = [call for call in self._calls if not call.ended.done()]
            if len(hanging) >= MOST_CALLS:
                return hanging[-1]
            call = _Call(Future(), time.monotonic() + ANSWER_S)
            call.ended.set_running_or_notify_cancel()  # so that a waiter's cancellation does not reach it
            try:
                threading.Thread(target=self._call, args=[call], name="mysql-login", daemon=True).start()
            except RuntimeError:
                self._failed(f"{self._source}: cannot be asked, because the system allows no further thread")
                call.ended.set_result(None)
            self._calls = [*hanging, call]
            return call

    def _call(self, call: _Call) -> None:
        try:
            found = self._read()
        except ValueError as error:
            self._failed(str(error))
        else:
            if self._calls and self._calls[-1].deadline > call.deadline:
                return  # the answer to a later call must not be replaced by this older one
            if self._logs_changes and not hmac.compare_digest(_account(found), _account(self._last)):
                _log.info("%s: has a new user or password; new connections use it", self._source)
            self._last, self._failure = found, ""
        finally:
            call.ended.set_result(None)

    def _failed(self, failure: str) -> None:
        if failure != self._failure:
            self._failure = failure
            _log.warning("%s; connecting with the earlier user and password", failure)


def _account(account: Account) -> bytes:
    return f"{account.user}\0{account.password}".encode(errors="surrogatepass")


_all: Final[WeakSet[Login[Any]]] = WeakSet()
_starting = threading.Lock()


def _before_fork() -> None:
    """Let running calls end. A fork would inherit their locks, and its own calls of the source would wait for ever."""
    deadline = time.monotonic() + ANSWER_S
    while True:
        _starting.acquire()
        running = [call for login in _all for call in login._calls if call.left_s and not call.ended.done()]  # noqa: SLF001
        if not running or time.monotonic() >= deadline:
            return
        _starting.release()  # an event loop may need it meanwhile
        wait([running[0].ended], min(running[0].left_s, deadline - time.monotonic()))


def _in_fork() -> None:
    global _starting  # noqa: PLW0603 - another thread may have been waiting for the old one
    _starting = threading.Lock()
    for login in _all:
        login._calls = []  # noqa: SLF001 - their threads do not exist here


def _after_fork() -> None:
    _starting.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_fork)
