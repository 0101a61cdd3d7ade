"""Install Orbit and the receiver once, and lend each history databases in that state."""

import queue
import threading
from contextlib import ExitStack, contextmanager

from orbit.sandbox.stack import ACCESS
from tests.support.checkout import ROOT
from tests.support.operator.databases import open_databases
from tests.support.operator.inside.handler import TABLE
from tests.support.operator.versions import open_version

APPLICATIONS = ("shop", "other")
"""The receiver's application, and another one that submits to the same queue."""


class Installation:
    """`versions` has the code under test as "new", and may have a release as "old". Threads can share it."""

    def __init__(self, mysql, folder, versions, stack):
        self.folder = folder
        self.versions = versions
        self._mysql = mysql
        self._stack = stack
        self._lock = threading.Lock()
        self._unused = queue.SimpleQueue()
        first = stack.enter_context(open_databases(mysql))
        self._install(first)
        self._definitions = [database.definitions() for database in first]
        self._backups = [database.back_up() for database in first]
        self._unused.put(first)

    def credentials_file(self, application):
        return self.folder / f"{application}.json"

    @contextmanager
    def lend_databases(self):
        try:
            databases = self._unused.get_nowait()
        except queue.Empty:
            databases = self._copy_tables()
        for database, backup in zip(databases, self._backups, strict=True):
            database.load(backup)
        yield databases
        self._unused.put(databases)

    def _copy_tables(self):
        with self._lock:
            databases = self._stack.enter_context(open_databases(self._mysql))
        for database, definitions in zip(databases, self._definitions, strict=True):
            for definition in definitions:
                database.sql(definition)
        return databases

    def _install(self, databases):
        of_orbit = {"ORBIT_MYSQL_DSN": databases.orbit.dsn.render()}
        self._run(["cmd/orbit-admin", "migrate"], of_orbit)
        for application in APPLICATIONS:
            names = [f"--application={application}", "--namespace=all", "--environment=test", "--queue=orders"]
            output = f"--output={self.credentials_file(application)}"
            self._run(["cmd/orbit-admin", "bootstrap", *names, *ACCESS, output], of_orbit)
        self._run(["cmd/receiver", "init"], {"ORBIT_RECEIVER_DSN": databases.receiver.dsn.render()})
        databases.receiver.sql(TABLE)

    def _run(self, arguments, variables):
        process = self.versions["new"].start(arguments, variables, self.folder / "installation.log").wait()
        assert process.code == 0, process.output


@contextmanager
def install(mysql, folder, *, code=ROOT, beside=None):
    """`code` and `beside` are commits or checkouts. The logs of the histories that fail stay in `folder`."""
    with ExitStack() as stack:
        sources = {"new": code, "old": beside}
        versions = {
            name: stack.enter_context(open_version(source, folder / name)) for name, source in sources.items() if source
        }
        yield Installation(mysql, folder, versions, stack)
