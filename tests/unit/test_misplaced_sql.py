"""The check of `make lint` that keeps SQL on the receiver's tables in the folders `records`."""

from pathlib import Path

import pytest

from tests.support.misplaced_sql import lines_with_sql, main


@pytest.mark.parametrize(
    "source",
    [
        'sql("SELECT 1 FROM receiver_outbox")',
        'sql("SELECT 1 FROM" " `0_receiver_fence`")',
        'sql("INSERT INTO receiver_beat VALUES (1)")',
        'sql("UPDATE /*+ NO_ICP(q) */ IGNORE receiver_quarantine q SET times_seen = 0")',
        'sql("CREATE INDEX by_time ON receiver_inbox (accepted_at)")',
        'BY_KEY = "receiver_outbox FORCE INDEX (PRIMARY)"',
        'sql(f"DELETE FROM {table}")',
        'sql(f"UPDATE {receiver_outbox.name} SET reason = NULL")',
        'sql(f"SELECT COUNT(*) {quarantine.FRAGMENT}")',
        'sql("DELETE FROM {}".format(table))',
        'sql("DELETE FROM %s" % table)',
        'sql("DELETE FROM " + table)',
        'sql(f"{FRAGMENT} WHERE $scope")',
        "insert(receiver_outbox)",
        "TaskInsert(receiver_outbox)",
        "sqlalchemy.delete(schema.receiver_outbox)",
        "receiver_outbox.update()",
        "select(receiver_inbox.c.event_id)",
        "from receiver.core.records.schema import receiver_outbox as outbox; select(outbox)",
    ],
)
def test_sql_is_found(source: str) -> None:
    assert lines_with_sql(source) == [1]


@pytest.mark.parametrize(
    "source",
    [
        '"""A docstring may quote SELECT 1 FROM receiver_outbox."""',
        'say("SELECT, INSERT and UPDATE on the table receiver_control, and SELECT on receiver_state")',
        'say(f"grant SELECT, INSERT and UPDATE on {table}")',
        'say(f"the row {name} was removed from receiver_state")',
        'sql("SELECT TABLE_NAME FROM information_schema.TABLES")',
        'sql(f"SELECT {SERVER_ID}, {POSITION}")',
        'sizes["receiver_inbox"]',
        "check_tables(lanes, receiver_beat.name, (receiver_beat, receiver_state))",
        "select(orders.c.id)",
    ],
)
def test_sentences_and_other_tables_pass(source: str) -> None:
    assert lines_with_sql(source) == []


@pytest.mark.parametrize(
    ("module", "status"),
    [
        ("core/records/outbox/rows.py", 0),
        ("flows/records/blocked.py", 0),
        ("core/inbox/statements.py", 0),
        ("core/inbox/store.py", 1),
    ],
)
def test_only_the_owners_may_have_sql(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], module: str, status: int
) -> None:
    path = tmp_path / "receiver" / module
    path.parent.mkdir(parents=True)
    path.write_text('\nREAD = "SELECT 1 FROM receiver_inbox"\n')
    assert main(tmp_path / "receiver") == status
    assert capsys.readouterr().out.count(f"receiver/{module}:2: ") == status
