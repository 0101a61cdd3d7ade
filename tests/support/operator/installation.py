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
    """`versions` has the code under test as "new", and may have a release as "old". Threads can share it.

    If there is a release, it installs the tables, and the new version migrates them.
    """

    def __init__(self, mysql, folder, versions, stack):
        self.folder = folder
        self.versions = versions
        self._mysql = mysql
        self._stack = stack
        self._lock = threading.Lock()
        self._unused = queue.SimpleQueue()
        self._backups = {}
        first = stack.enter_context(open_databases(mysql))
        for version in ("old", "new"):
            if version in versions:
                self._install(first, version)
        self._unused.put(first)

    def credentials_file(self, application):
        return self.folder / f"{application}.json"

    @contextmanager
    def lend_databases(self, version):
        """Lend databases with the tables of this version."""
        try:
            databases = self._unused.get_nowait()
        except queue.Empty:
            with self._lock:
                databases = self._stack.enter_context(open_databases(self._mysql))
        orbit_backup, receiver_backup, _ = self._backups[version]
        databases.orbit.reset(orbit_backup)
        databases.receiver.reset(receiver_backup)
        yield databases
        self._unused.put(databases)

    def empty_tables(self, version):
        """Return a backup of another installation, which has not been used yet."""
        return self._backups[version][-1]

    def _install(self, databases, version):
        dsns = {"ORBIT_MYSQL_DSN": databases.orbit.dsn.render()}
        self._run(version, ["cmd/orbit-admin", "migrate"], dsns)
        if not self._backups:
            for application in APPLICATIONS:
                names = [f"--application={application}", "--namespace=all", "--environment=test", "--queue=orders"]
                output = f"--output={self.credentials_file(application)}"
                self._run(version, ["cmd/orbit-admin", "bootstrap", *names, *ACCESS, output], dsns)
        for database in (databases.receiver, databases.other):
            command = "migrate" if self._backups else "init"
            self._run(version, ["cmd/receiver", command], {"ORBIT_RECEIVER_DSN": database.dsn.render()})
            if not self._backups:
                database.sql(TABLE)
        for database in databases:
            database.note_migration()
        self._backups[version] = [database.back_up() for database in databases]

    def _run(self, version, arguments, variables):
        process = self.versions[version].start(arguments, variables, self.folder / "installation.log").wait()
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
