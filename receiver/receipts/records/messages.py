"""The SQL of `receiver_messages`, the table by which `first_time` recognises a duplicate message, such as a webhook.

A row is inserted with the application's own driver, commits with the application's rows, and never changes. A
concurrent duplicate waits at its INSERT for that transaction to end. Texts are sent as hexadecimal digits, so that the
connection's character set cannot change them.

The statements for SQLite are for applications whose tests run on it.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Final

SOURCE_CHARACTERS: Final = 128
KEY_CHARACTERS: Final = 512

_COLUMNS: Final = "source, message_key, content_sha256, received_at"
_SOURCE: Final = "CONVERT(UNHEX(%(source_hex)s) USING utf8mb4)"
_KEY: Final = "CONVERT(UNHEX(%(key_hex)s) USING utf8mb4)"

INSERT: Final = f"INSERT INTO receiver_messages ({_COLUMNS}) VALUES ({_SOURCE}, {_KEY}, %(content)s, UTC_TIMESTAMP(6))"
READ_CONTENT: Final = (
    f"SELECT content_sha256 FROM receiver_messages WHERE source = {_SOURCE} AND message_key = {_KEY} LOCK IN SHARE MODE"
)
"""This read locks, because at REPEATABLE READ the caller's snapshot can be older than the row."""

READ_RESULT_CHARSET: Final = "SELECT @@session.character_set_results"
SET_RESULT_CHARSET: Final = "SET character_set_results = %(charset)s"

SQLITE_CREATE: Final = f"CREATE TABLE IF NOT EXISTS receiver_messages ({_COLUMNS}, PRIMARY KEY (source, message_key))"
SQLITE_INSERT: Final = (
    f"INSERT INTO receiver_messages ({_COLUMNS}) VALUES (%(source)s, %(key)s, %(content)s, CURRENT_TIMESTAMP)"
)
SQLITE_READ_CONTENT: Final = (
    "SELECT content_sha256 FROM receiver_messages WHERE source = %(source)s AND message_key = %(key)s"
)
