"""The App of a run with processes. All its tasks run in children, and some of them hang, crash or leak."""

import os
import random
import subprocess
from pathlib import Path

from orbit.sdk import TaskContext
from receiver import App
from tests.support.chaos import locks, vices
from tests.support.chaos.orders import HANDLERS, HOSTAGE, NOBODY, second_tasks
from tests.support.chaos.shop import book
from tests.support.chaos.work import CALLS_VARIABLE, Handlers

app = App(concurrency=8)
_calls = Path(os.environ[CALLS_VARIABLE])
_handlers = Handlers(random.SystemRandom(), _calls)  # with another generator, each child would throw the same dice
_family = locks.found_family(_calls.parent)


def _run(payload: bool, context: TaskContext) -> str:
    with locks.running(_calls.parent, context.key) as (lock, alone):
        luck = _handlers.begin(context, alone=alone)
        vice = vices.vice_of(context.key)
        if context.key.startswith(HOSTAGE) and context.attempt_number == 1:
            _start_program(lock, apart=True)
            (vices.holds_gil if payload else vices.receives)()
        elif vice is not None:
            if vice.cause is not None:
                _start_program(lock, apart=vice.hangs)
            vice.act()
        context.cancelled.wait(_handlers.duration_s(payload, luck))
        return _handlers.end(context, luck)


def _start_program(lock, *, apart):
    """As long as this grandchild lives, its attempt counts as running. It can leave the child's process group."""
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    subprocess.Popen(["sleep", "600"], pass_fds=(lock, _family), start_new_session=apart, **quiet)


first, second = (app.task(name)(_run) for name in HANDLERS)


@app.on(HANDLERS[0])
@app.on(HANDLERS[1])
@app.on(NOBODY)
async def book_and_chain(transaction, event):
    await book(transaction.session, event)
    for options in second_tasks(event):
        del options["handler"]
        if (vice := vices.vice_of(options["key"])) is not None and vice.hangs:
            options["attempt_timeout_s"] = vices.LIMIT_S
        await transaction.execute(second.statement(**options))
