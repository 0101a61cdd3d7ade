"""`receiver show`: the stored rows, without a result unless somebody asks for it."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.process import variables_without_orbit
from tests.support.wire.events import TASK, an_event, an_id

if TYPE_CHECKING:
    from tests.support.receiver.fixtures.database import ReceiverDatabase


@pytest.fixture
async def variables(receiver: ReceiverDatabase) -> dict[str, str]:
    await receiver.store().apply(an_event(1, version=5, result={"secret": "canary"}))
    return variables_without_orbit(receiver.dsns.run)


async def test_a_task_and_an_event_are_shown_without_their_result(ran: Commands, variables: dict[str, str]) -> None:
    code, out, *_ = await ran.one("show", "task", TASK, variables=variables)
    assert code == 0
    assert f"task_id={TASK} state=SUCCEEDED task_version=5 last_event_id={an_id(1)} applied_events=1" in out
    assert "canary" not in out

    code, out, *_ = await ran.one("show", "event", an_id(1), "--json", variables=variables)
    found: dict[str, Any] = json.loads(out)
    assert (found["outcome"], found["intact"], found["task_version"]) == ("applied", True, "5")
    assert "result" not in found


async def test_the_result_is_shown_on_request_and_a_changed_event_is_noticed(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str]
) -> None:
    _, out, *_ = await ran.one("show", "task", TASK, "--json", "--show-result", variables=variables)
    assert json.loads(out)["result"] == {"secret": "canary"}
    await receiver.sql("UPDATE receiver_inbox SET event = REPLACE(event, 'canary', 'other')")
    _, out, *_ = await ran.one("show", "event", an_id(1), "--json", "--show-result", variables=variables)
    found = json.loads(out)
    assert (found["result"], found["intact"]) == ({"secret": "other"}, False)


async def test_a_row_under_another_id_is_not_intact_and_both_ids_are_named(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str]
) -> None:
    await receiver.sql("UPDATE receiver_inbox SET event_id = %s", an_id(7))
    shown, verified = await ran(f"show event {an_id(7)} --json", "verify --json", variables=variables)
    (found,) = shown.objects
    assert (found["event_id"], found["event_id_in_text"], found["intact"]) == (an_id(7), an_id(1), False)
    assert "different ids" in shown.said[0]
    (problem,) = (one for one in verified.objects if one["problem"] == "event_foreign")
    assert problem["event_id"] == an_id(7)
    assert f"its text has the id {an_id(1)}" in problem["detail"]


async def test_what_is_not_there_has_its_own_exit_code(ran: Commands, variables: dict[str, str]) -> None:
    assert (await ran.one("show", "event", an_id(2), variables=variables))[:2] == (1, "")
    assert (await ran.one("show", "task", "x", variables=variables))[:2] == (2, "")
