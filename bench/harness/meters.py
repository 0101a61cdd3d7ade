"""The cost of work: CPU time and memory of processes, from the kernel, and statements and bytes, from MySQL."""

from __future__ import annotations

import os
import re
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Final

from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit.mysql.dsn import DSN

_TICK_S: Final = 1 / os.sysconf("SC_CLK_TCK")


def cpu_seconds(processes: Mapping[str, int | None]) -> dict[str, float]:
    """The CPU seconds that each process has used so far, including its children, also if they have ended.

    A process that this machine cannot see, such as a server in a container, is left out.
    """
    # Fields 14 to 17 of proc(5): the times of the process and of its ended children.
    return _sum_of_trees(processes, lambda _, fields: sum(map(int, fields[11:15])) * _TICK_S)


def pss_mib(processes: Mapping[str, int | None]) -> dict[str, float]:
    """The memory of each process with its children, in MiB. A page that several share is divided between them."""

    def own(pid: int, _: list[str]) -> float:
        try:
            found = re.search(r"^Pss:\s*(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
        except (FileNotFoundError, ProcessLookupError):
            return 0.0  # it has ended meanwhile
        return int(found[1]) / 1024 if found else 0.0

    return _sum_of_trees(processes, own)


def peak_mib(pid: int) -> float:
    """The largest resident set that a running process has had, in MiB."""
    (kib,) = re.findall(r"^VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    return int(kib) / 1024


def _sum_of_trees(processes: Mapping[str, int | None], own: Callable[[int, list[str]], float]) -> dict[str, float]:
    """Add up `own` over each process and its descendants. It gets an id, and the fields of `stat` after the name."""
    children: dict[int, list[int]] = {}
    fields: dict[int, list[str]] = {}
    for folder in Path("/proc").iterdir():
        if folder.name.isdigit():
            try:
                text = (folder / "stat").read_text()
            except OSError:
                continue  # it has ended meanwhile
            pid = int(folder.name)
            fields[pid] = text.rpartition(")")[2].split()  # the name, in parentheses, can contain any character
            children.setdefault(int(fields[pid][1]), []).append(pid)

    def tree(pid: int) -> float:
        return (own(pid, fields[pid]) if pid in fields else 0.0) + sum(map(tree, children.get(pid, ())))

    return {name: tree(pid) for name, pid in processes.items() if pid is not None}


_STATEMENTS: Final = """
    SELECT SUBSTRING_INDEX(EVENT_NAME, '/', -1), COUNT_STAR
    FROM performance_schema.events_statements_summary_by_user_by_event_name
    WHERE USER = %s AND EVENT_NAME LIKE 'statement/sql/%%' AND COUNT_STAR > 0
"""


def statements(admin: DSN, user: str) -> Counter[str]:
    """The number of statements of each kind (select, insert, commit…) that the server has counted for one account.

    These are the same numbers as the Com_* variables of SHOW GLOBAL STATUS, but separate for each account.
    """
    with admin_cursor(admin) as cursor:
        cursor.execute(_STATEMENTS, (user,))
        return Counter({str(kind): int(count) for kind, count in cursor.fetchall()})


_LOAD: Final = """
    SELECT SUM(COUNT_STAR), SUM(SUM_ROWS_EXAMINED), MAX(TOTAL_CONNECTIONS)
    FROM performance_schema.events_statements_summary_by_user_by_event_name JOIN performance_schema.users USING (USER)
    WHERE USER = %s AND EVENT_NAME LIKE 'statement/sql/%%'
"""


def database_load(admin: DSN, user: str) -> Counter[str]:
    """How many statements one account has sent so far, how many rows they have examined, and its connections."""
    with admin_cursor(admin) as cursor:
        cursor.execute(_LOAD, (user,))
        ((sent, examined, connections),) = cursor.fetchall()
    return Counter({"statements": int(sent), "rows examined": int(examined), "connections": int(connections)})


def server_status(admin: DSN) -> Counter[str]:
    """InnoDB's numbers in SHOW GLOBAL STATUS, which are those of the whole server."""
    with admin_cursor(admin) as cursor:
        cursor.execute("SHOW GLOBAL STATUS LIKE 'Innodb%'")
        return Counter({str(name): int(value) for name, value in cursor.fetchall() if value.isdigit()})


# The size of a table's file would include space that InnoDB has only reserved, which is much in a small table.
_USED_BYTES: Final = """
    SELECT table_name, SUM(stat_value) * @@innodb_page_size FROM mysql.innodb_index_stats
    WHERE database_name = DATABASE() AND stat_name = 'n_leaf_pages' GROUP BY table_name ORDER BY table_name
"""


def table_bytes(admin: DSN, database: str | None) -> Counter[str]:
    """The size of each table of a database, with its indexes."""
    with admin_cursor(admin.with_database(database)) as cursor:
        cursor.execute("SHOW TABLES")
        tables = ", ".join(f"`{table}`" for (table,) in cursor.fetchall())
        cursor.execute(f"ANALYZE NO_WRITE_TO_BINLOG TABLE {tables}")
        cursor.execute(_USED_BYTES)
        return Counter({str(table): int(size) for table, size in cursor.fetchall()})
