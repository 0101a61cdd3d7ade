"""Every problem has advice, and privileges are read as MySQL writes them."""

from __future__ import annotations

import pytest

from orbit.mysql.checks.server import Problem, Requirements, judge
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, TransportError
from receiver.core.records.grants import Account
from receiver.core.settings import find_wrong_settings
from receiver.core.setup.advice import excess_privileges, for_problem, for_subscription


def test_every_setting_of_the_server_has_its_own_advice() -> None:
    tables = for_problem(Problem("receiver_inbox.event type", "json", "mediumtext"))
    assert all(for_problem(problem) != tables for problem in judge({"max_allowed_packet": "1"}, Requirements()))


@pytest.mark.parametrize(
    ("variable", "advice"),
    [
        ("ORBIT_SUBSCRIPTION_ID", "receiver init --subscribe"),
        ("ORBIT_RECEIVER_DSN_FILE", "mysql://"),
        ("ORBIT_CREDENTIALS_FILE", "operator"),
        ("RECEIVER_NAME", "docs/reference/receiver.md"),
    ],
)
def test_each_wrong_variable_gets_its_own_advice(variable, advice) -> None:
    (todo,) = (
        todo for message, todo in find_wrong_settings({variable: "no such thing"}).items() if variable in message
    )
    assert advice in todo


def test_only_a_wrong_subscription_is_created_again() -> None:
    def todo(status: int, code: ErrorCode) -> str:
        return for_subscription(HTTPError(status, code, "r1", None))

    assert "init --subscribe" in todo(404, ErrorCode.NOT_FOUND)
    assert "a new credential" in todo(401, ErrorCode.UNAUTHENTICATED)
    assert "events:consume" in todo(403, ErrorCode.PERMISSION_DENIED)
    for other in (
        todo(401, ErrorCode.UNAUTHENTICATED),
        todo(500, ErrorCode.INTERNAL),
        todo(503, ErrorCode.UNAVAILABLE),
        for_subscription(TransportError("no answer", outcome_unknown=False)),
    ):
        assert "subscribe" not in other


@pytest.mark.parametrize(
    ("grant", "found"),
    [
        ("GRANT USAGE ON *.* TO `u`@`%`", []),
        ("GRANT SELECT, INSERT, UPDATE ON `inbox`.* TO `u`@`%`", []),
        ("GRANT SELECT, INSERT, UPDATE, DELETE, DROP ON `inbox`.* TO `u`@`%`", ["DELETE", "DROP"]),
        ("GRANT ALL PRIVILEGES ON `inbox`.* TO `u`@`%` WITH GRANT OPTION", ["DELETE", "DROP", "ALTER", "CREATE"]),
        ("GRANT DELETE, CREATE USER ON *.* TO `u`@`%`", ["DELETE"]),
        ("GRANT DELETE ON `in%`.* TO `u`@`%`", ["DELETE"]),
        ("GRANT DELETE ON `in\\%`.* TO `u`@`%`", []),
        ("GRANT DELETE ON `other`.* TO `u`@`%`", []),
        ("GRANT DELETE ON `inbox`.`receiver_inbox` TO `u`@`%`", ["DELETE"]),
        ("GRANT DELETE ON `inbox`.`orders` TO `u`@`%`", []),
        ("GRANT BACKUP_ADMIN ON *.* TO `u`@`%`", []),
        ("GRANT `reader`@`%` TO `u`@`%`", []),
        ("GRANT DELETE ON *.* TO `u`@`%`", ["DELETE"]),
    ],
)
def test_privileges_that_a_receiver_does_not_need(grant: str, found: list[str]) -> None:
    assert excess_privileges(Account("inbox", "u@%", ["GRANT USAGE ON *.* TO `u`@`%`", grant]))[:4] == found
