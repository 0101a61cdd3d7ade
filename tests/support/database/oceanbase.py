"""A plugin of pytest for `nox -s oceanbase`: it installs seekdb, and puts the databases of all tests there.

The marker `oceanbase` selects the tests. A receiver's test creates its tables, which takes seekdb a second, so not all
have it. `not_on_oceanbase` leaves out long variations, and tests that rest on something of MySQL's own:

- its plans, its counters, or its performance_schema, which says who waits for a lock
- its number of statements in a transaction, which the fault proxy counts
- its locks. On seekdb, a lost session holds up its whole queue, and schedules wait for a locked queue.
- an update of a changed row in REPEATABLE READ
"""

from __future__ import annotations

from traceback import walk_stack

import pytest

from orbit.mysql.statement import statement_of
from orbit.mysql.transaction import Transaction
from tests.support.database.seekdb_server import installed

SENT: dict[str, str] = {}
"""An example of each statement that Orbit has sent in this process, for a test of their plans."""


def pytest_configure(config: pytest.Config) -> None:
    config.option.seekdb = installed()
    render = Transaction._sql

    def noting(self, statement, parameters):
        sql = render(self, statement, parameters)
        text = getattr(statement_of(statement), "text", sql[:40])
        if text not in SENT and any("/orbit/server/" in frame.f_code.co_filename for frame, _ in walk_stack(None)):
            SENT[text] = sql.decode()
        return sql

    Transaction._sql = noting


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the poller's tests first. When another test cuts a connection, its named locks last another minute."""
    items.sort(key=lambda item: item.path.name != "test_poller.py")
