"""Adapt the receiver's CREATE TABLE statements to OceanBase. No I/O.

The tables that grow with each result are partitioned by receiver, so a cluster can spread the receivers and queues of
one database over its servers. Every frequent query names one receiver, and so reads one partition and its local
indexes, in their order. If the tables were partitioned by id, each page of `prune`, `verify` or the check for lost
results would sort all rows that follow it.

The outbox is not partitioned. Most of its rows name no queue, and with partitions by key, even a global index makes the
relay's query for due rows many times slower.
"""

from __future__ import annotations

import re
from typing import Final

from orbit.mysql.connection.session import for_server, is_oceanbase

_CREATES_GROWING_TABLE: Final = re.compile(r"CREATE TABLE (receiver_inbox|receiver_task_views) ")
# Both columns are in the primary key, the only unique one, so a duplicate key (error 1062) means the same as without
# partitions.
_PARTITIONS: Final = " PARTITION BY KEY (consumer_name, queue_id) PARTITIONS 16"


def ddl_for(sql: str, version: str) -> str:
    if is_oceanbase(version) and _CREATES_GROWING_TABLE.match(sql):
        sql = sql.removesuffix(";") + _PARTITIONS
    return for_server(sql, version)  # replaces MySQL's collation with OceanBase's, if that is the server
