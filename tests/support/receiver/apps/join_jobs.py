"""An App with a join, for `receiver work`. It needs the table of `jobs.SCHEMA`."""

import os
from pathlib import Path

from sqlalchemy import text

from orbit.mysql.dsn import DSN
from orbit.sdk import WorkerFailure
from receiver import App
from tests.support.receiver.fixtures.manual_examples import engine_of

_NOTE = "INSERT INTO notes (task_key, said) VALUES (:key, :said)"

app = App()


@app.task("joined.member")
def member(word: str) -> str:
    if word == "crash":
        raise ValueError
    if word.startswith("/") and not Path(word).exists():
        raise WorkerFailure("NO_FILE")
    return Path(word).name


@member.on_success
def noted(tx, event, word):
    tx.execute(_NOTE, {"key": event.key, "said": word})


@app.task("joined.report")
def report(keys: list[str]) -> list:
    """Return the members' values, and the number of their rows."""
    with engine_of(DSN.parse(os.environ["JOINED_DSN"], source="JOINED_DSN")).connect() as connection:
        values = [member.result(key, connection).result for key in keys]
        return [values, connection.scalar(text("SELECT COUNT(*) FROM notes"))]
