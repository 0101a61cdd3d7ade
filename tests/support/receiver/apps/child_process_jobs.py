"""An App with child processes and the usual libraries. It uses its engine at the import, as applications do."""

import logging
import os

from opentelemetry import trace
from sqlalchemy import create_engine, text

from receiver import App
from tests.support.receiver.handlers import logging_application  # noqa: F401 - it configures logging and Sentry
from tests.support.sdk import unruly

RELEASE = "first"

app = App(concurrency=2, processes=True)
for one in (unruly.pid, unruly.waits, unruly.resists, unruly.holds_gil, unruly.segfaults):
    app.task(one.__name__)(one)

engine = create_engine(os.environ["ORBIT_RECEIVER_DSN"].replace("mysql:", "mysql+pymysql:"))


def connection_id():
    with engine.connect() as connection:
        return connection.scalar(text("SELECT CONNECTION_ID()"))


AT_IMPORT = connection_id()


@app.task("usual")
def usual():
    print("printed in a child")
    logging.getLogger("shop").warning("logged in a child")
    with trace.get_tracer("shop").start_as_current_span("traced in a child"):
        return [RELEASE, connection_id() != AT_IMPORT]
