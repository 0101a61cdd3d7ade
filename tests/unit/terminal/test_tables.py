"""Tables for people: which columns fit, and what a cell holds."""

from __future__ import annotations

import pytest
from msgspec import Raw

from orbit.terminal.lines import members
from orbit.terminal.tables import sheet, table

pytestmark = pytest.mark.lowest

ID = "0123456789abcdef" * 2
TASKS = [
    members(Raw(f'{{"task_id":"{ID}","state":"FAILED","error_code":"BUSY","handler":"a"}}'.encode())),
    members(Raw(f'{{"task_id":"{ID}","state":"SUCCEEDED","attempt_count":2,"handler":"text.normalize"}}'.encode())),
]


def test_a_table_has_a_column_for_each_member_of_any_object() -> None:
    assert table(TASKS, 200).splitlines() == [
        "task_id                           state      error_code  handler         attempt_count",
        f"{ID}  FAILED     BUSY        a",
        f"{ID}  SUCCEEDED              text.normalize  2",
    ]


@pytest.mark.parametrize(
    ("width", "head"),
    [
        (86, ["task_id", "state", "error_code", "handler", "attempt_count"]),
        (85, ["task_id", "state", "error_code", "handler"]),
        (43, ["task_id", "state"]),
        (42, ["task_id"]),
        (5, ["task_id"]),
    ],
)
def test_the_last_columns_are_left_out_if_the_terminal_is_narrow(width: int, head: list[str]) -> None:
    lines = table(TASKS, width).splitlines()
    assert lines[0].split() == head
    assert max(map(len, lines)) <= max(width, len(ID))


def test_a_long_text_is_wrapped_and_an_id_is_not() -> None:
    one = members(Raw(f'{{"id":"{ID}","permissions":["tasks:submit","tasks:read","tasks:cancel"]}}'.encode()))
    assert table([one], 80).splitlines() == [
        "id                                permissions",
        f"{ID}  tasks:submit, tasks:read, tasks:cancel",
    ]
    assert len(table([one, one | {"permissions": Raw(b'"' + b"word " * 20 + b'"')}], 80).splitlines()) > 3


def test_a_single_object_has_a_line_for_each_member_and_no_control_characters() -> None:
    one = members(Raw(f'{{"task_id":"{ID}","result":{{"b":1.10,"a":"\\u001b[2J"}},"done":true}}'.encode()))
    assert sheet(one).splitlines() == [
        f"task_id  {ID}",
        'result   {"a":"\\u001b[2J","b":1.10}',
        "done     true",
    ]
