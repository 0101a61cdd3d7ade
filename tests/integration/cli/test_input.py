"""Ordinary forms of input give the same tasks as clean ones. Others are refused before anything is submitted."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import click
import pytest

from orbit.cli.documents import given
from orbit.cli.many import submit_lines
from orbit.files import ToUTF8
from orbit.sdk import Credentials, InvalidRequest, OrbitClient, Secret, TaskState
from tests.support.processes.shell import Shell

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.platform.nodes import Node

TASKS = [
    {"operation_key": "17", "payload": {"text": "Zoë"}},
    {"operation_key": "b", "payload": [2], "latest_start_at": "2099-01-31T08:15:00Z"},
]
CLEAN = "".join(json.dumps(one, ensure_ascii=False) + "\n" for one in TASKS)
ORDINARY = [
    *(CLEAN.replace("\n", "\r\n").encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-le", "utf-32")),
    *(
        CLEAN.replace(*change).encode()
        for change in [
            ("\n", "\r"),
            ("[2]", '[2], "priority": 0.0, "retry": {"max_attempts": "1"}'),
            ("\n", "\n\ufeff"),
            ('"17"', "17"),
            ("00Z", "00+00:00"),
            ("T08:15:00Z", " 16:15+0800"),
            ("[2]", '[2], "priority": null'),
        ]
    ),
    json.dumps(TASKS).encode(),
    json.dumps(TASKS, indent=2).encode("utf-16"),
    "\n".join(json.dumps(one, indent=2) for one in TASKS).encode(),
]
WRONG = [
    (f"```json\n{CLEAN}```".encode(), "line 1, .*Markdown"),
    (b"operation_key;payload\na;1", "line 1, .*CSV"),
    (CLEAN.replace("[2]", '2, "priority": 1.5').encode(), "line 2: .*priority"),
    (CLEAN.encode("cp1252"), "line 1, column 48: not UTF-8"),
    (CLEAN.encode("utf-16")[:-1], r"line 2, column \d+: not UTF-8"),
    (CLEAN.replace("[2]", "[2,]").encode(), "line 2, column 37: a comma"),
    (CLEAN.replace("00Z", "00").encode(), "line 2: latest_start_at: has no time zone"),
    (CLEAN.replace('"b"', "17").encode(), "line 2: another task in line 1"),
    (CLEAN.replace('"b"', "1.2e17").encode(), "line 2: operation_key"),
    (CLEAN.replace("[2]", '2, "handler": "a b"').encode(), "line 2: .*letters, digits.*handler"),
    (CLEAN.encode() + b" " * 600_000 + b"{", "line 3"),
    (json.dumps([*TASKS, 3]).encode(), "line 1, task 3"),
    (json.dumps(TASKS, indent=2).encode()[:-1], "line 15, .*ends too early"),
]


@pytest.fixture
async def client(node: Node, credentials: dict[str, Any]) -> AsyncIterator[OrbitClient]:
    own = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
    async with OrbitClient(node.base_url, own) as one:
        yield one


async def submit(client: OrbitClient, folder: Path, content: bytes) -> None:
    (folder / "tasks").write_bytes(content)
    with (folder / "tasks").open("rb") as file:
        await submit_lines(client, file, {"handler": "h", "handler_version": "1", "payload_version": "1"}, as_json=True)


async def test_ordinary_files_repeat_the_clean_one(
    client: OrbitClient, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    for number, content in enumerate([CLEAN.encode(), *ORDINARY]):
        await submit(client, tmp_path, content)
        found = map(json.loads, capfd.readouterr().out.splitlines())
        assert [(one["operation_key"], one["created"]) for one in found] == [("17", not number), ("b", not number)]


async def test_nothing_of_a_file_with_a_mistake_is_submitted(client: OrbitClient, tmp_path: Path) -> None:
    for content, says in WRONG:
        with pytest.raises(InvalidRequest, match=says):
            await submit(client, tmp_path, content)
    assert not (await client.list_tasks(TaskState.WAITING)).tasks


def test_a_pipe_may_split_a_character() -> None:
    text = ToUTF8()
    assert b"".join(text.feed(bytes([one]), final=False) for one in CLEAN.encode("utf-16")) == CLEAN.encode()


def test_a_payload_is_read_like_the_other_files() -> None:
    assert given("\ufeff[1.10]", None, "payload") == given("[1.10]", None, "payload")
    with pytest.raises(click.UsageError, match="line 2, column 13: a comma"):
        given('{\n  "a": [1, 2,]\n}', None, "payload")


@pytest.mark.long
async def test_commands_take_upper_case_ids_and_warn_of_one_attempt(orbit: Shell, credentials: dict[str, Any]) -> None:
    [queue] = (await orbit("queue", "show", credentials["queue_id"].upper())).lines()
    assert queue["queue_id"] == credentials["queue_id"]
    done = await orbit("task", "submit", "h", "--payload", "1", "--idempotent")
    assert (done.code, done.err.count("--max-attempts")) == (0, 1)


async def test_the_sdk_takes_upper_case_ids_and_warns_once(
    client: OrbitClient, caplog: pytest.LogCaptureFixture
) -> None:
    task_id = (await client.submit("h", 1, idempotent=True, max_attempts=2)).task_id
    assert (await client.get_task(task_id.upper())).task_id == task_id
    assert "max_attempts" not in caplog.text
    for _ in range(2):
        await client.submit("h", 1, idempotent=True)
    assert sum("max_attempts" in one for one in caplog.messages) == 1
