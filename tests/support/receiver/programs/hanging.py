"""The command `receiver`, in which a function can hang, and whose clock a test can move on.

HANG has pairs such as `package.module:Class.method@caller`. The async method then waits whenever a function with the
name `caller` is on its stack, and with `method#2` from the second such call on. SIGUSR2 ends these waits.

After SIGUSR1, the process skips the time in which it would be idle, until SKIP_S have passed. All deadlines, pauses and
ticks keep their real proportions, and the servers seem slow.
"""

import asyncio
import os
import pkgutil
import selectors
import signal
import socket
import threading
import time
import traceback
from concurrent.futures import Future
from contextlib import suppress
from itertools import count

from orbit.mysql.dsn import DSN
from orbit.runtime.logs import get_logger
from receiver.cli import main
from tests.support.receiver.fixtures.manual_examples import engine_of

SKIP_S = 100
STEP_S, REAL_STEP_S = 0.5, 0.004

released = Future()
released.set_running_or_notify_cancel()
log = get_logger("receiver.test")


def on_result(_transaction, event):
    """A plain handler, which hangs, fails or makes a mistake if the task's key says so."""
    if event.key.startswith("hang"):
        log.info("call hangs", key=event.key)
        ours, _theirs = socket.socketpair()
        ours.recv(1)
    if event.key.startswith("fail"):
        raise ValueError
    if event.key.startswith("mistake"):
        threading.Timer(1, write_outside).start()  # during the call, it would fail the result


def write_outside():
    with engine_of(DSN.parse(os.environ["ORBIT_RECEIVER_DSN"])).begin() as own_connection:
        own_connection.exec_driver_sql("UPDATE receiver_state SET name = name WHERE FALSE")


def make_hang(place):
    target, _, caller = place.partition("@")
    target, _, first_to_hang = target.partition("#")
    numbers = count(1)
    owner_name, _, name = target.rpartition(".")
    owner = pkgutil.resolve_name(owner_name)
    original = getattr(owner, name)

    async def hang(*args, **kwargs):
        is_in_caller = any(frame.name == caller for frame in traceback.extract_stack())
        if not released.done() and is_in_caller and next(numbers) >= int(first_to_hang or 1):
            log.info("hanging", place=place)
            while not released.done():
                with suppress(asyncio.CancelledError):  # or a deadline would end the hang
                    await asyncio.wrap_future(released)
        return await original(*args, **kwargs)

    setattr(owner, name, hang)


def skip_time_on_signal():
    real_time, real_select = time.monotonic, selectors.DefaultSelector.select
    skipped_s, until = 0.0, None

    def begin(*_):
        nonlocal until
        until = time.monotonic() + SKIP_S

    def select(selector, timeout=None):
        nonlocal skipped_s, until
        if until is None:  # a long wait would miss the beginning
            return real_select(selector, min(timeout, 0.05) if timeout is not None else 0.05)
        timeout = STEP_S if timeout is None else min(timeout, STEP_S)
        events = real_select(selector, min(timeout, REAL_STEP_S))
        if not events and threading.current_thread() is threading.main_thread():
            skipped_s += timeout
            if time.monotonic() >= until:
                until = None
                log.info("time skipped")
        return events

    time.monotonic = lambda: real_time() + skipped_s
    selectors.DefaultSelector.select = select
    signal.signal(signal.SIGUSR1, begin)


if __name__ == "__main__":
    for place in os.environ.get("HANG", "").split():
        make_hang(place)
    signal.signal(signal.SIGUSR2, lambda *_: released.set_result(None))
    skip_time_on_signal()
    main()
