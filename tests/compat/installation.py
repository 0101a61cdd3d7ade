"""An Orbit that one version installs and runs, and that today's code can take over."""

import json
from contextlib import ExitStack

from tests.compat.databases import new_database, query
from tests.compat.releases import PROGRAMS, TODAY
from tests.support.processes.waiting import wait_until

NAMES = [f"--{name}=compat" for name in ("application", "namespace", "environment", "queue")]
ACCESS = [f"--{name}-access" for name in ("worker", "event", "queue", "task", "schedule")]


class Installation(ExitStack):
    """`tree` is the version that runs the node and the commands. The receiver's database is empty at first."""

    def __init__(self, tree, mysql, folder, inbox=None):
        super().__init__()
        self.tree, self.platform, self.inbox = tree, new_database(mysql), inbox or new_database(mysql)
        credentials = folder / "credentials.json"
        self.environ = {
            "ORBIT_MYSQL_DSN": self.platform.render(),
            "ORBIT_RECEIVER_DSN": self.inbox.render(),
            "ORBIT_CREDENTIALS_FILE": str(credentials),
            "PYTHONPATH": str(PROGRAMS),
        }
        self.run("orbit-admin", "migrate")
        self.run("orbit-admin", "bootstrap", *NAMES, *ACCESS, f"--output={credentials}")
        self.environ = self.enter_context(tree.node(self.environ))

    def upgrade(self):
        """Upgrade the platform. The receiver's tables are left to the caller, because Django has its own way."""
        self.close()
        self.tree = TODAY
        self.run("orbit-admin", "migrate")
        self.environ = self.enter_context(TODAY.node(self.environ))

    def run(self, *command):
        return self.tree.run(self.environ, *command)

    def show(self, *command):
        return json.loads(self.run(*command, "--json"))

    def run_until(self, count, rows, *command, dsn=None):
        """Run a command until a database, by default the receiver's, has so many of these rows. Return its output."""
        with self.tree.start(self.environ, *command) as process:

            def found():
                assert process.poll() is None, f"{command} has ended"
                return query(dsn or self.inbox, f"SELECT COUNT(*) FROM {rows}")[0][0] >= count

            wait_until(found, f"{count} of {rows}", deadline_s=90)
            process.terminate()
            output, _ = process.communicate(timeout=60)
        assert process.returncode == 0, output
        return output
