"""What a session starts with, and that no connection of the product starts otherwise."""

from __future__ import annotations

import re

from orbit.mysql.connection.session import SETTINGS, set_statement, settings
from tests.support.checkout import ROOT


def test_a_session_is_set_by_one_statement_without_a_comment() -> None:
    text = set_statement(idle_s=31, row_lock_s=4, metadata_lock_s=5)
    assert text.startswith("SET SESSION autocommit = 0, SESSION completion_type = 'NO_CHAIN', SESSION ")
    assert ", SESSION wait_timeout = 31, " in text
    assert text.endswith(", SESSION innodb_lock_wait_timeout = 4, SESSION lock_wait_timeout = 5")
    assert ";" not in text


def test_every_setting_is_listed_once_and_has_a_reason() -> None:
    chosen = settings(idle_s=1, row_lock_s=1, metadata_lock_s=1)
    assert len({one.name for one in chosen}) == len(chosen) > len(SETTINGS)
    assert all(one.why for one in chosen)


def test_two_modules_of_the_product_open_connections_and_both_use_the_list() -> None:
    opening = re.compile(
        r"\b(?:pymysql\.connect|aiomysql\.connect|create_pool|_?Connection)\(\s*(?:dsn|host|Protection)"
    )
    sources = [path for folder in ("orbit", "receiver") for path in (ROOT / folder).rglob("*.py")]
    opened = {
        path.relative_to(ROOT).as_posix(): path.read_text() for path in sources if opening.search(path.read_text())
    }
    assert opened.keys() == {"orbit/mysql/connection/blocking.py", "orbit/mysql/connection/dial.py"}
    assert all("set_statement(" in text for text in opened.values())
