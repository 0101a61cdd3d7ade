"""Three MySQL servers that replicate as a group with one primary. The first one can be cut off from the others.

It runs in a network namespace of its own, because there is no other way to separate servers on one machine that needs
neither root nor a firewall.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pymysql

from orbit.sandbox import MySQLServer
from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.mysql.mysqld import MysqldProcess
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.mysql.server import admin_cursor
from orbit.sandbox.processes import tether
from orbit.sandbox.processes.child import spawn
from tests.support.database import wall
from tests.support.database.binlog import reset_statement
from tests.support.database.local import local_program
from tests.support.processes.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from orbit.mysql.dsn import DSN

SIZE: Final = 3
DEADLINE_S: Final = 120.0
_NAME: Final = "6f1d7c52-0c1e-4b8a-9a55-3f0c5f3b7a10"
_OPTIONS: Final = (
    "--gtid-mode=ON",
    "--enforce-gtid-consistency=ON",
    "--report-host=127.0.0.1",
    "--plugin-load-add=group_replication.so",
    f"--loose-group-replication-group-name={_NAME}",
    "--loose-group-replication-ip-allowlist=127.0.0.0/8",
    "--loose-group-replication-recovery-get-public-key=ON",
    "--loose-group-replication-recovery-reconnect-interval=1",
    # A member that does not answer is suspected after 5 s, which cannot be changed. Expel it then, and not later.
    "--loose-group-replication-member-expel-timeout=0",
    # The smallest cache of messages that is allowed. The default is 1 GiB.
    "--loose-group-replication-message-cache-size=134217728",
)
_MEMBERSHIP: Final = (
    "SELECT member_state, member_role FROM performance_schema.replication_group_members WHERE member_id = @@server_uuid"
)
_JOIN: Final = "START GROUP_REPLICATION"
_NOT_AT_BOOT: Final = "--loose-group-replication-start-on-boot=OFF"


class Member:
    """One server of the group."""

    def __init__(self, control: MysqldProcess) -> None:
        self.control = control

    @property
    def address(self) -> tuple[str, int]:
        """Where clients reach it."""
        return self.control.admin.hosts[0]

    @property
    def server(self) -> MySQLServer:
        """For creating databases and accounts, while this member is the primary. They end with the group."""
        return MySQLServer("a member of a group", self.control.admin, self.control.program.version.text)

    def sql(self, *statements: str) -> tuple[tuple[Any, ...], ...]:
        """Run statements on one connection as the administrator. Return the rows of the last one."""
        with admin_cursor(self.control.admin) as cursor:
            for statement in statements:
                cursor.execute(statement)
            return tuple(cursor.fetchall())

    @property
    def state(self) -> tuple[str, str]:
        """What it is in its own opinion, such as ONLINE and PRIMARY. OFFLINE if it does not answer."""
        try:
            rows = self.sql(_MEMBERSHIP)
        except pymysql.MySQLError:
            return "OFFLINE", ""
        return rows[0] if rows else ("OFFLINE", "")

    @property
    def read_only(self) -> bool:
        """Whether it refuses writes."""
        return self.sql("SELECT @@GLOBAL.super_read_only") == ((1,),)

    def join(self) -> None:
        """Join the group, and return when it is a full member."""
        self.sql(_JOIN)
        self.until("ONLINE")

    def until(self, *state: str) -> None:
        """Wait until it has this state, and this role if one is given."""
        wait_until(lambda: self.state[: len(state)] == state, f"a member to be {state}", deadline_s=DEADLINE_S)


class Group:
    """The members. The first one is the first primary, and the only one that can be cut off."""

    def __init__(self, members: Sequence[Member], links: Sequence[subprocess.Popen[bytes]]) -> None:
        self.members = members
        self._links = links

    def everywhere(self, dsn: DSN) -> DSN:
        """The same account, with the addresses of all members."""
        return replace(dsn, hosts=tuple(member.address for member in self.members))

    def primary(self, *, but: Member | None = None, writable: bool = True) -> Member:
        """Wait until a member other than `but` is the primary, and accepts writes if `writable`. Return it."""
        found: list[Member] = []

        def elected() -> bool:
            found[:] = [one for one in self.members if one is not but and one.state == ("ONLINE", "PRIMARY")]
            return len(found) == 1 and not (writable and found[0].read_only)

        wait_until(elected, "a primary", deadline_s=DEADLINE_S)
        return found[0]

    @contextmanager
    def cut(self) -> Iterator[Member]:
        """Lose everything between the first member and the others until the context ends. Clients still reach it."""
        for link in self._links:
            link.send_signal(signal.SIGSTOP)
        try:
            yield self.members[0]
        finally:
            for link in self._links:
                link.send_signal(signal.SIGCONT)

    @contextmanager
    def behind(self, table: str, primary: Member) -> Iterator[Callable[[], None]]:
        """Let the other members receive changes of this table, but not apply them. Yields what ends this."""
        ((done,),) = primary.sql("SELECT @@GLOBAL.gtid_executed")
        with ExitStack() as stack:
            for member in self.members:
                if member is not primary:
                    cursor = stack.enter_context(admin_cursor(member.control.admin))
                    cursor.execute("SELECT WAIT_FOR_EXECUTED_GTID_SET(%s, 30)", (done,))
                    cursor.execute(f"LOCK TABLES {table} READ")
            yield stack.close


class _Walled(MysqldProcess):
    """A server in a network namespace of its own. `links` are the processes that forward to it and from it."""

    def __init__(self, folder: Path, stack: ExitStack, *options: str) -> None:
        self._folder_of_sockets = folder
        self._stack = stack
        # Entering a namespace ends the promise that a process ends with this one, so it is made again.
        self._tethered = (sys.executable, "-I", "-S", tether.__file__, str(os.getpid()))
        # An ordinary user can create a network namespace only together with a user namespace.
        holder = self._link(("unshare", "--user", "--map-root-user", "--net"), "--namespace")
        self._enter = ("nsenter", f"--target={holder.pid}", "--user", "--preserve-credentials", "--net")
        program = local_program()
        super().__init__(
            replace(
                program,
                command=(*self._enter, *self._tethered, *program.command),
                options=(*program.options, *options, "--user=root"),
            ),
            Cache(cache_root(os.environ)),
        )

    def open(self, inside: Sequence[int], outside: Sequence[int]) -> list[subprocess.Popen[bytes]]:
        """Forward the ports `inside` to the server, and let it reach those `outside`. Return the processes."""
        sockets = {port: self._folder_of_sockets / str(port) for port in (*inside, *outside)}
        there = [f"{sockets[port]}={port}" for port in inside] + [f"{port}={sockets[port]}" for port in outside]
        here = [f"{port}={sockets[port]}" for port in inside] + [f"{sockets[port]}={port}" for port in outside]
        return [self._link(self._enter, *there), self._link((), *here)]

    def _link(self, place: Sequence[str], *routes: str) -> subprocess.Popen[bytes]:
        link = spawn([*place, *self._tethered, sys.executable, "-I", wall.__file__, *routes], stdout=subprocess.PIPE)
        self._stack.callback(_end, link)
        assert link.stdout is not None
        assert link.stdout.readline() == b"ready\n", "no network namespace: this needs unshare and nsenter (util-linux)"
        return link

    def _launch(self, port: int, extra: tuple[str, ...]) -> None:
        if self.pid is None and not (self._folder_of_sockets / str(port)).exists():
            self.open((port,), ())
        super()._launch(port, extra)


def _end(link: subprocess.Popen[bytes]) -> None:
    link.kill()
    link.wait()
    assert link.stdout is not None
    link.stdout.close()


@contextmanager
def group(*options: str) -> Iterator[Group]:
    """Start the group with these additional options of mysqld, and wait until all members are in it."""
    ports = [free_port() for _ in range(SIZE)]
    seeds = ",".join(f"127.0.0.1:{port}" for port in ports)

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))

        def start(number: int) -> Member:
            own = (
                *_OPTIONS,
                f"--server-id={number + 1}",
                f"--loose-group-replication-local-address=127.0.0.1:{ports[number]}",
                f"--loose-group-replication-group-seeds={seeds}",
                *options,
                _NOT_AT_BOOT,
            )
            program = local_program()
            control = (
                _Walled(folder, stack, *own)
                if number == 0
                else MysqldProcess(replace(program, options=(*program.options, *own)), Cache(cache_root(os.environ)))
            )
            stack.callback(control.close)
            return Member(control)

        local_program()
        with ThreadPoolExecutor(SIZE) as threads:
            members = list(threads.map(start, range(SIZE)))
            first, *others = members
            assert isinstance(first.control, _Walled)
            links = first.control.open((ports[0],), (*ports[1:], *(member.address[1] for member in others)))
            list(threads.map(_prepare, members))
            first.sql(
                "SET GLOBAL group_replication_bootstrap_group = ON",
                _JOIN,
                "SET GLOBAL group_replication_bootstrap_group = OFF",
            )
            list(threads.map(Member.join, others))
        yield Group(members, links)


def _prepare(member: Member) -> None:
    """Create the account with which members copy what they lack. Start with an empty history, equal for all."""
    member.sql(
        "CREATE USER recovery@'%' IDENTIFIED BY 'recovery'",
        "GRANT REPLICATION SLAVE, BACKUP_ADMIN, CONNECTION_ADMIN, GROUP_REPLICATION_STREAM ON *.* TO recovery@'%'",
        "CHANGE REPLICATION SOURCE TO SOURCE_USER = 'recovery', SOURCE_PASSWORD = 'recovery'"
        " FOR CHANNEL 'group_replication_recovery'",
        # The accounts of each server were written to its log, and would be unknown transactions to the others.
        reset_statement(member.control.program.version.text),
        "SET GLOBAL group_replication_start_on_boot = ON",
    )
    # From now on, it joins by itself when it starts, as by default. Until then, it is read-only.
    program = member.control.program
    options = tuple(option for option in program.options if option != _NOT_AT_BOOT)
    member.control.program = replace(program, options=options)
