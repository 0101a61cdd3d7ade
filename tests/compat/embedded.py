"""A shop with an embedded Orbit, whose one database the code of several versions can use, also at the same time."""

import json
from contextlib import contextmanager

from tests.compat.databases import database_for_embedded, query
from tests.compat.releases import PROGRAMS, TODAY
from tests.support.processes.waiting import wait_until

# A task is in the outbox before the result of the one that sends it is stored. A discarded result is never stored.
UNFINISHED = (
    "SELECT COUNT(*) FROM receiver_outbox LEFT JOIN receiver_task_views AS view USING (task_id)"
    " WHERE view.state IS NULL AND NOT EXISTS (SELECT 1 FROM receiver_quarantine AS refused"
    " WHERE refused.task_id = receiver_outbox.task_id AND discarded_at IS NOT NULL)"
)


class EmbeddedShop:
    """Runs programs/embedded_shop.py. Each method takes the version whose code it uses."""

    def __init__(self, tree, mysql, folder, *, django):
        self.database, self._folder, self._django = database_for_embedded(mysql), folder, django
        self.environ = {
            "SHOP_DSN": self.database.render(),
            "SHOP_BACKEND": str(folder),
            "RECEIVER_HANDLER": "embedded_shop:app",
            "PYTHONPATH": str(PROGRAMS),
        }
        if django:
            self.environ["DJANGO_SETTINGS_MODULE"] = "embedded_settings"
        else:
            self.environ |= {
                "ORBIT_RECEIVER_DSN": self.database.render(),
                "ORBIT_LEASE": "90s",
                "RECEIVER_RETENTION": "30d,failed=60d",
            }
        self.migrate(tree)
        self.sql("CREATE TABLE runs (name VARCHAR(128), version VARCHAR(255))")

    def sql(self, statement):
        return query(self.database, statement)

    def runs(self):
        return sorted(name for (name,) in self.sql("SELECT name FROM runs"))

    def migrate(self, tree):
        self.run(tree, *(["migrate"] if self._django else ["receiver", "init", "--embedded"]))

    def run(self, tree, *command):
        return tree.run(self.environ, *self._line(command))

    def do(self, tree, *steps):
        return json.loads(tree.run(self.environ, PROGRAMS / "embedded_shop.py", *steps))

    @contextmanager
    def running(self, tree, *command, **variables):
        """Run a command of `receiver` until the context ends."""
        # A node could import another version than its worker has. So startup/sitecustomize.py notes which it gets.
        noted = self._folder / f"node of {tree.root.name}"
        noted.unlink(missing_ok=True)
        environ = self.environ | variables | {"SHOP_NODE": str(noted)}
        with tree.start(environ, *self._line(("receiver", *command))) as process:
            yield process
            assert process.poll() is None, f"{command} has ended"
        assert process.returncode == 0
        assert noted.read_text() == str(tree.root / "orbit/__init__.py")

    def working(self, tree, queues, **options):
        name = "today" if tree is TODAY else "release"
        return self.running(tree, "work", "-c", "2", "-Q", queues, "-n", f"{name}@shop", "-l", "warning", **options)

    def wait_for(self, statement, rows):
        try:
            wait_until(lambda: self.sql(statement) == rows, statement, deadline_s=90)
        except AssertionError as error:
            error.add_note(f"It gives {self.sql(statement)} instead of {rows}. These have run: {self.runs()}")
            raise

    def wait_until_only(self, unfinished):
        self.wait_for(UNFINISHED, ((unfinished,),))

    def _line(self, command):
        return ("-m", "django", *command) if self._django else command
