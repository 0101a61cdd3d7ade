"""Measure transactions by what they write to the binary log, which is what a replica must receive and apply."""

from contextlib import asynccontextmanager

from tests.support.database import admin


@asynccontextmanager
async def transaction_sizes(dsn):
    """Yield a list that afterwards has the bytes of each transaction which has changed the DSN's database."""
    sizes = []
    ((first_log, position, *_),) = await admin.sql(dsn, "SHOW BINARY LOG STATUS")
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
