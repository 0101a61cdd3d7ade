"""The application of a run as an App, whose tasks run in the receivers' own processes: `receiver work`."""

import os
import random
from pathlib import Path

from receiver import App
from tests.support.chaos.orders import HANDLERS, NOBODY, QUIET, second_tasks
from tests.support.chaos.shop import book
from tests.support.chaos.work import CALLS_VARIABLE, Handlers

app = App(concurrency=8)
_handlers = Handlers(random.Random(), Path(os.environ[CALLS_VARIABLE]))
first = app.task(HANDLERS[0])(_handlers.in_loop)
second = app.task(HANDLERS[1])(_handlers.in_thread)
app.task(QUIET)(_handlers.in_loop)


async def _book_and_chain(transaction, event):
    await book(transaction.session, event)
    for options in second_tasks(event):
        del options["handler"]
        await transaction.execute(second.statement(**options))


@first.on_success
@second.on_success
async def succeeded(transaction, event, result):
    assert (event.state, type(result)) == ("SUCCEEDED", str)
    await _book_and_chain(transaction, event)


@first.on_failure
@second.on_failure
@app.on(NOBODY)
async def failed(transaction, event):
    assert event.state != "SUCCEEDED"
    await _book_and_chain(transaction, event)
