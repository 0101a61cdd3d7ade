"""The user's handler. Files in the folder SWITCHES make it fail or crash, so that no restore changes that."""

import json
import os
import signal
from pathlib import Path

from orbit.mysql.transaction import Stage, Transaction

TABLE = "CREATE TABLE bookings (result INT NOT NULL)"
"""Without a unique key, so that a second call leaves a second row."""
ERRORS = {"KeyError": KeyError, "ValueError": ValueError}
"""A switch `broken-NUMBER` has the name of one."""


async def on_result(transaction, event):
    await transaction.execute("INSERT INTO bookings VALUES (:result)", {"result": int(event.key)})
    broken = _switch(f"broken-{event.key}")
    cause = broken.read_text() if broken.exists() else None
    with _switch("calls").open("a") as calls:
        calls.write(json.dumps([int(event.key), cause, "ROUNDS" in os.environ]) + "\n")
    if cause is not None:
        raise ERRORS[cause]


def install_crash():
    """With the switch `crash`, a process dies when it has stored a result, before it can tell Orbit."""
    over = Transaction.over

    def over_or_crash(transaction, stage):
        if stage is Stage.COMMITTED and transaction.ran_application and _switch("crash").exists():
            os.kill(os.getpid(), signal.SIGKILL)
        over(transaction, stage)

    Transaction.over = over_or_crash


def _switch(name):
    return Path(os.environ["SWITCHES"], name)
