"""Handlers that fail: with a message that quotes the result, in another way, or by killing their process."""

import os
import signal


def convert(result):
    raise LookupError(f"no rate for {result}\x1b[2J")


async def on_result(_transaction, event):
    if event.key != "good":
        convert(event.result)


async def changed(_transaction, _event):
    raise ValueError("still wrong")


async def repaired(_transaction, _event):
    pass


async def dies(_transaction, _event):
    os.kill(os.getpid(), signal.SIGKILL)
