"""A DBOS application whose workflow inserts one row in a datasource transaction. It works until stdin closes."""

from __future__ import annotations

import asyncio
import os

from dbos import DBOS, SQLAlchemyDatasource
from sqlalchemy import event, text
from sqlalchemy.orm import Session

from bench.harness.agent import serve
from bench.harness.arrivals import note_start
from bench.peers.dbos import APPLICATION, POLL_S, QUEUE, SLOTS, WORKFLOW
from bench.peers.postgres import DSN_VARIABLE

_INSERT = text("INSERT INTO credits (batch, number) VALUES (:batch, :number)")

DBOS(config={"name": APPLICATION, "system_database_url": os.environ[DSN_VARIABLE]})
# With SQLAlchemy's default of five, busy slots would connect again and again.
datasource = SQLAlchemyDatasource.create(os.environ[DSN_VARIABLE], engine_kwargs={"pool_size": SLOTS})


def _insert(path: str, batch: int, number: int) -> None:
    session = datasource.sql_session()
    session.execute(_INSERT, {"batch": batch, "number": number})
    session.info["note"] = (path, number)


@event.listens_for(datasource.sessionmaker, "after_commit")
def _note_commit(session: Session) -> None:
    # Not in the workflow, which only goes on after DBOS has also recorded the step in its own tables.
    note_start(*session.info["note"])


def _credit(path: str, batch: int, number: int) -> None:
    # The level of the other sides. DBOS's default, SERIALIZABLE, would cost it more.
    datasource.run_tx_step({"isolation_level": "READ COMMITTED"}, _insert, path, batch, number)


def main() -> None:
    """Take workflows from the queue."""
    DBOS.workflow(name=WORKFLOW)(_credit)
    DBOS.launch()
    try:
        DBOS.register_queue(QUEUE, worker_concurrency=SLOTS, polling_interval_sec=POLL_S)
        asyncio.run(serve())
    finally:
        DBOS.destroy()


if __name__ == "__main__":
    main()
