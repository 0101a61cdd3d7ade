"""The binary log, which is what a replica must receive and apply: its position, and the sizes of its transactions."""

from contextlib import asynccontextmanager

from orbit.sandbox.mysql.versions import parse_version
from tests.support.database import admin


def reset_statement(version):
    """Return the statement with which a server of this version deletes its binary logs and forgets its GTIDs."""
    return "RESET MASTER" if parse_version(version).number < (8, 2) else "RESET BINARY LOGS AND GTIDS"


async def log_position(dsn):
    """Return the name and the size of the newest file. Unlike SHOW BINARY LOG STATUS, this also works on MySQL 8.0."""
    name, size, *_ = (await admin.sql(dsn, "SHOW BINARY LOGS"))[-1]
    return name, size


@asynccontextmanager
async def transaction_sizes(dsn):
    """Yield a list that afterwards has the bytes of each transaction which has changed the DSN's database."""
    sizes = []
    first_log, position = await log_position(dsn)
    yield sizes
    for log, *_ in await admin.sql(dsn, "SHOW BINARY LOGS"):
        if log < first_log:
            continue
        begin, is_ours = 0, False
        events = await admin.sql(dsn, f"SHOW BINLOG EVENTS IN '{log}' FROM {position if log == first_log else 4}")
        for _, start, kind, _, end, info in events:
            if kind.endswith("Gtid"):
                begin, is_ours = start, False
            elif kind == "Table_map":
                is_ours = is_ours or f"({dsn.database}." in info
            elif kind == "Xid" and is_ours:
                sizes.append(end - begin)
