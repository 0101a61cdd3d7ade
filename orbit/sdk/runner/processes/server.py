"""The fork server: it starts a worker's children, interrupts and kills them on time, and reports how they ended."""

from __future__ import annotations

import asyncio
import gc
import os
import select
import signal
import socket
import struct
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from traceback import print_tb
from typing import Final, NamedTuple, TypeAlias

from orbit.runtime import lease_clock
from orbit.runtime.process.lifetime import SIGNALS
from orbit.runtime.process.native import is_patched
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.processes.family import adopt_orphans, die_with_parent, groups_below, kill_group
from orbit.sdk.runner.processes.inherited import disconnect, tell_multiprocessing, unqueue_logs
from orbit.sdk.runner.processes.loops import idle_loops, renew
from orbit.sdk.runner.processes.messages import Exit, Times, frame, socket_pair
from orbit.sdk.usercode.forks import flush_streams

INTERRUPT: Final[int] = getattr(signal, "SIGUSR1", 0)
"""The signal that makes a child raise an exception. Windows has none, and no forks either."""
ALARM: Final[int] = getattr(signal, "SIGUSR2", 0)
"""The signal for a handler's own soft limit. A child only gets it if it has set one."""

_REQUEST: Final = struct.Struct("i")
"""The slot that needs a child, or `_LOOK` or `_END`."""
_LOOK: Final = -1
_END: Final = -2
_LAST_S: Final = 1.0
"""How long the server waits at its end. It may not kill a program of another user, and one can hang in the kernel."""


class Links(NamedTuple):
    """One side's ends of what connects the worker with a child."""

    jobs: socket.socket
    stops: socket.socket
    stacks: int
    """A pipe for `faulthandler`. It writes single characters, and a few hundred writes would fill a socket."""

    def close(self) -> None:
        self.jobs.close()
        self.stops.close()
        os.close(self.stacks)


Serve: TypeAlias = Callable[[Links, Times, int], None]
"""A child's program. The number is its slot."""


class ForkServer:
    """The worker's handle of its fork server. `link` has a message `Exit` for each child."""

    def __init__(self, slots: int, serve: Serve, *, keeps_programs: bool = False) -> None:
        """Fork the server. Raises InvalidConfiguration and OSError.

        With `keeps_programs`, what finished tasks have left running outlives their child, and the worker's orderly end.
        """
        if not hasattr(os, "fork") or is_patched("threading"):
            raise InvalidConfiguration("processes: they need fork(), so they work neither on Windows nor with gevent")
        self.slots, self.times = slots, Times(slots)
        self.link, theirs = socket_pair()
        worker = os.getpid()
        with theirs, _outside_task():
            self._pid = _fork(lambda: _Server(theirs, self.times, serve, worker, keeps_programs).run())
        _allow_descriptors(slots * len(Links._fields))

    def start_child(self, slot: int) -> tuple[Links, ExitStack]:
        """Ask for a child. Raises OSError.

        Also return the child's ends, to be closed when it has them. macOS can lose a socket that is only in transit.
        """
        with ExitStack() as ours, ExitStack() as theirs:
            jobs, far_jobs = socket_pair()
            ours.enter_context(jobs)
            theirs.enter_context(far_jobs)
            stops, far_stops = socket_pair()
            ours.enter_context(stops)
            theirs.enter_context(far_stops)
            stacks, far_stacks = os.pipe()
            for stack, end in ((ours, stacks), (theirs, far_stacks)):
                stack.callback(os.close, end)
                os.set_blocking(end, False)
            socket.send_fds(self.link, [_REQUEST.pack(slot)], [far_jobs.fileno(), far_stops.fileno(), far_stacks])
            ours.pop_all()
            return Links(jobs, stops, stacks), theirs.pop_all()

    def look(self) -> None:
        """Make the server read `times` now. By itself, it does so once a second."""
        with suppress(OSError):  # it has requests to read anyway, or has ended
            self.link.send(_REQUEST.pack(_LOOK))

    def close(self) -> None:
        """End the server and all children, which takes milliseconds."""
        with suppress(OSError):
            self.link.send(_REQUEST.pack(_END))
        with suppress(OSError):
            self.link.shutdown(socket.SHUT_RDWR)  # other forks of the worker may have this socket too
        self.link.close()
        with suppress(ChildProcessError):
            os.waitpid(self._pid, 0)


@contextmanager
def _outside_task() -> Iterator[None]:
    """In a fork, Python 3.14.0 remembers the running task, and then refuses to run any other."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop runs
        task = None
    if task is None:
        yield
        return
    asyncio._leave_task(task.get_loop(), task)  # noqa: SLF001 - documented in "Extending asyncio"
    try:
        yield
    finally:
        asyncio._enter_task(task.get_loop(), task)  # noqa: SLF001


def _allow_descriptors(more: int) -> None:
    """Raise this process's limit, so that its children's sockets do not crowd out its connections."""
    resource = import_module("resource")  # Windows has none
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY:
        wanted = soft + more if hard == resource.RLIM_INFINITY else min(hard, soft + more)
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def _fork(main: Callable[[], None]) -> int:
    """Run `main` in a fork, which never returns to the caller and runs none of its `atexit` functions."""
    flush_streams()  # or else both would write it
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about threads; the worker's own hold no locks
        pid = os.fork()
    if pid:
        return pid
    try:
        main()
    except BaseException as error:  # noqa: BLE001 - the process ends here
        print_tb(error.__traceback__)  # the text can contain secrets
        os._exit(1)
    os._exit(0)


def _ignore(*_: object) -> None:
    """Unlike SIG_IGN, this is not passed on to the programs that a handler starts."""


class _Server:
    def __init__(self, link: socket.socket, times: Times, serve: Serve, worker: int, keeps_programs: bool) -> None:
        self._link, self._times, self._serve, self._worker = link, times, serve, worker
        self._keeps_programs = keeps_programs
        self._ends_in_order = False
        """Whether the worker itself has asked for the end, after that of all children."""
        self._loops: Sequence[asyncio.AbstractEventLoop] = ()
        self._slots: dict[int, int] = {}
        """By process id."""
        self._interrupted: set[int] = set()
        self._killed: set[int] = set()
        self._alarmed: dict[int, float] = {}
        """The soft limit of each slot that was signalled last."""
        self._groups: dict[int, set[int]] = {}
        """What a child had started when it was interrupted. Once it has ended, nothing shows whose they are."""
        self._woken, self._wake = os.pipe()

    def run(self) -> None:
        self._prepare()
        waiting = select.poll()
        for source in (self._link, self._woken):
            waiting.register(source, select.POLLIN)
        try:
            # A fork of the worker can keep the link open after the worker has died.
            while os.getppid() == self._worker:
                ready = dict(waiting.poll(1000 * self._enforce()))
                if self._woken in ready:
                    os.read(self._woken, 4096)
                self._reap()
                if self._link.fileno() in ready:
                    self._answer()
        except (EOFError, ConnectionError):
            pass
        finally:
            if not (self._keeps_programs and self._ends_in_order):
                self._kill_all()

    def _kill_all(self) -> None:
        """Kill until nothing is left, because a look can miss a program whose parent is just ending."""
        until = lease_clock.now() + _LAST_S
        with suppress(ChildProcessError):
            while lease_clock.now() < until:
                for group in {*self._slots, *groups_below(os.getpid())}:
                    kill_group(group)
                while pid := os.waitpid(-1, os.WNOHANG)[0]:
                    self._slots.pop(pid, None)
                time.sleep(0.002)

    def _prepare(self) -> None:
        # The worker decides what a signal means, also if a terminal or a supervisor sends it to all its processes.
        os.setsid()
        os.set_blocking(self._wake, False)
        signal.set_wakeup_fd(self._wake, warn_on_full_buffer=False)
        for number in (*SIGNALS, signal.SIGCHLD):
            signal.signal(number, _ignore)
            signal.siginterrupt(number, False)
        adopt_orphans()
        disconnect(keep=self._link.fileno())
        unqueue_logs()
        self._loops = idle_loops()
        gc.freeze()  # a collection writes to each object, so that each child would get its own copy

    def _enforce(self) -> float:
        """Interrupt and kill the children whose time has come. Return the seconds until the next look."""
        now = lease_clock.now()  # before the times are read, so that one which the worker clears in time is not due
        soonest, times = now + lease_clock.LOOK_S, self._times
        for pid, slot in self._slots.items():
            if (soft := times.soft[slot]) > now:
                soonest = min(soonest, soft)
            elif self._alarmed.get(slot) != soft:
                self._alarmed[slot] = soft
                os.kill(pid, ALARM)
            for at, done in ((times.interrupt_at(slot), self._interrupted), (times.kill_at(slot), self._killed)):
                if at > now:
                    soonest = min(soonest, at)
                elif pid not in done:
                    done.add(pid)
                    self._groups.setdefault(pid, set()).update(groups_below(pid))
                    if done is self._killed:
                        self._kill(pid)
                    else:
                        os.kill(pid, INTERRUPT)
        return soonest - now

    def _kill(self, pid: int) -> None:
        for group in {pid, *self._groups.pop(pid, ())}:
            kill_group(group)

    def _was_cut_short(self, pid: int) -> bool:
        """Whether a child has ended in a task, or after one that had to stop."""
        return pid in self._interrupted or self._times.has_task(self._slots[pid])

    def _reap(self) -> None:
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = ended
                if pid in self._slots:
                    if not self._keeps_programs or self._was_cut_short(pid):
                        self._kill(pid)
                    notice = Exit(self._slots.pop(pid), os.waitstatus_to_exitcode(status), pid in self._killed)
                    self._interrupted.discard(pid)
                    self._killed.discard(pid)
                    self._link.sendall(frame(notice))

    def _answer(self) -> None:
        request, descriptors, _, _ = socket.recv_fds(self._link, _REQUEST.size, len(Links._fields))
        if not request:
            raise EOFError
        (slot,) = _REQUEST.unpack(request)
        if slot == _END:
            self._ends_in_order = not self._slots
            raise EOFError
        if slot == _LOOK:
            return
        self._times.set_own(slot)  # a child that was killed has left its limits
        try:
            pid = _fork(lambda: self._become_child(slot, descriptors))
        except OSError:
            self._link.sendall(frame(Exit(slot, None)))
        else:
            self._slots[pid] = slot
            with suppress(OSError):
                os.setpgid(pid, pid)  # as the child does, because either can be first
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def _become_child(self, slot: int, descriptors: list[int]) -> None:
        os.setpgid(0, 0)
        die_with_parent()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        self._link.close()
        for descriptor in (self._woken, self._wake):
            os.close(descriptor)
        jobs, stops, stacks = descriptors
        links = Links(socket.socket(fileno=jobs), socket.socket(fileno=stops), stacks)
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        for link in (links.jobs, links.stops):
            link.setblocking(True)
        for loop in self._loops:
            renew(loop)
        tell_multiprocessing()
        self._serve(links, self._times, slot)
