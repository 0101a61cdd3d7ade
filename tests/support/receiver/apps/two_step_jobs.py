"""An App whose task has two steps with receipts, and a result function. Each of the three adds a row to `notes`."""

import os
import threading

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.orm import sessionmaker

from receiver import App, once

NOTE = "INSERT INTO notes (task_key, said) VALUES (:key, :said)"

app = App()


def note(key, said, session):
    session.execute(text(NOTE), {"key": key, "said": said})
    return f"{said} 完成"


@app.task("moving.book", idempotent=True, max_attempts=10)
def book(key: str) -> str:
    """The task that the variable HANGS names stays between its steps for ever."""
    engine = create_engine(make_url(os.environ["ORBIT_RECEIVER_DSN"]).set(drivername="mysql+pymysql", query={}))
    try:
        answer = once(note, key="first", session=sessionmaker(engine))(key, "first")
        if key == os.environ.get("HANGS"):
            threading.Event().wait()
        once(note, key="second", session=sessionmaker(engine))(key, "second")
    finally:
        engine.dispose()
    return answer


@book.on_success
def booked(tx, event, answer: str):
    tx.execute(NOTE, {"key": event.key, "said": answer})
