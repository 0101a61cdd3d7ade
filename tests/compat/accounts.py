"""The receiver's database, with the accounts that the manual of a release prescribes."""

import re

from tests.compat.databases import query
from tests.compat.releases import OLDEST, TODAY

TWO_TABLES = ("receiver_inbox", "receiver_task_views")
_STATEMENT = re.compile(r"^(?:CREATE INDEX|ALTER TABLE) .*?;$", re.MULTILINE | re.DOTALL)


class Accounts:
    """`init` creates and migrates the tables, `run` is for receivers and commands, and `prune` may delete.

    All manuals agree on them, except the first, which has no `migrate` and no `prune`.
    """

    def __init__(self, mysql, release):
        database = mysql.create_database("compat")
        self.admin = database.admin
        self._release, self._is_first = release, release.root.name == OLDEST
        self.init = mysql.create_account(database, ["CREATE"] if self._is_first else ["CREATE", "SELECT"])
        self.run = mysql.create_account(database, ["USAGE"] if self._is_first else ["SELECT", "INSERT", "UPDATE"])
        self.prune = mysql.create_account(database, ["SELECT", "UPDATE", "DELETE"])

    def for_init(self, environ):
        return environ | {"ORBIT_RECEIVER_DSN": self.init.render()}

    def create_tables(self, environ):
        self._release.run(self.for_init(environ), "receiver", "init")
        for table in TWO_TABLES if self._is_first else ():
            query(self.admin, f"GRANT SELECT, INSERT, UPDATE ON {table} TO {self.run.user}")

    def migrate(self, environ):
        """Run today's `migrate` until it succeeds. Return the statements that it has asked an administrator to run."""
        if self._is_first:
            assert "needs the privilege SELECT" in TODAY.attempt(self.for_init(environ), "receiver", "migrate")[1]
            query(self.admin, f"GRANT SELECT ON {self.admin.database}.* TO {self.init.user}")
        followed = []
        while True:
            code, output = TODAY.attempt(self.for_init(environ), "receiver", "migrate")
            if code == 0:
                return followed
            statements = _STATEMENT.findall(output)
            assert code == 1, output
            assert statements, output
            assert not set(statements) & set(followed), output
            for statement in statements:
                query(self.admin, statement)
            followed += statements
