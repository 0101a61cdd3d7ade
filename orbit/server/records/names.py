"""The SQL for rows with a unique name: applications, namespaces and queues."""

from typing import Final

from sqlalchemy import Table, func, insert, select

from orbit.mysql.statement import bound, compile_statement, compile_whole, same
from orbit.server.records.tables import applications, namespaces, queues


class NameStatements:
    """How to find and create a row by the columns of its name. `id` is the column of its id."""

    def __init__(self, table: Table, id_: str, *name: str) -> None:
        self.id = id_
        self.find = compile_statement(select(table.c[id_]).where(same(table, *name)))
        self.make = compile_statement(
            insert(table).values(**bound(table, id_, *name), created_at=func.utc_timestamp(6))
        )


APPLICATION: Final = NameStatements(applications, "application_id", "name")
NAMESPACE: Final = NameStatements(namespaces, "namespace_id", "name")
QUEUE: Final = NameStatements(queues, "queue_id", "namespace_id", "environment", "name")
APPLICATIONS: Final = compile_whole(select(applications))
NAMESPACES: Final = compile_whole(select(namespaces))
LOCK_NAMESPACE: Final = compile_statement(select(namespaces).where(same(namespaces, "namespace_id")).with_for_update())
