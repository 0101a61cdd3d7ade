"""A user's worker and handlers."""

import os
import signal
from pathlib import Path

import receiver
from orbit.sdk import WorkerRunner

runner = WorkerRunner()


@runner.handler("echo", version="v1", payload_version="v1")
async def echo(payload):
    return payload


if hasattr(receiver, "App"):
    app = receiver.App()
    app.task("double")(lambda number: 2 * number)
    app.ignore("*")

    without_charges = receiver.App()
    without_charges.task("other")(lambda: None)


async def on_result(transaction, event):
    # A review's event is only passed if it arrives before that of its resolution, which nothing guarantees.
    if event.state != "NEEDS_REVIEW":
        await transaction.execute(
            "INSERT INTO results VALUES (:state, :code, :result)",
            {"state": event.state, "code": event.error_code, "result": event.result},
        )


async def books(transaction, event):
    """A file with the task's id makes it fail, or kills its process."""
    if event.state == "NEEDS_REVIEW":
        return
    row = {"task_id": event.task_id, "version": Path(receiver.__file__).parents[1].name}
    await transaction.execute("INSERT INTO bookings VALUES (:task_id, :version)", row)
    switch = Path(os.environ["SHOP_SWITCHES"], event.task_id)
    if switch.exists():
        if switch.read_text() == "dies":
            os.kill(os.getpid(), signal.SIGKILL)
        raise KeyError


async def picky(_transaction, event):
    if event.key == "refused":
        raise ValueError("no shop in 北")


async def broken(_transaction, _event):
    raise ValueError


async def breakable(_transaction, _event):
    if "SHOP_IS_BROKEN" in os.environ:
        raise ValueError


async def nothing(_transaction, _event):
    pass
