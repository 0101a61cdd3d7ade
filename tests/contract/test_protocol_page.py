"""docs/reference/protocol.md: its tables are those of the code, and both ends accept worker-conversations.md."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from orbit.protocol import schemas
from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.events import frames as event_frames
from orbit.protocol.json.strict import parse
from orbit.protocol.session.frame import ACK, ERROR
from orbit.protocol.worker import frames as worker_frames
from orbit.protocol.worker.attempt import Decision, Finish, Outcome
from tests.support.contract.corpus import SchemaCorpus
from tests.support.contract.pages import WORKER_PAGE, replay
from tests.support.wire.worker_conversations import attempt

PAGE = WORKER_PAGE
CORPUS = SchemaCorpus(Path(schemas.__file__).with_name("worker.schema.json"))
VOCABULARY = worker_frames.VOCABULARY
CONVERSATIONS = PAGE.conversations(VOCABULARY)
A_TASK, LOST, AGAIN, ZOMBIE, SUBMITTED, REFUSED = CONVERSATIONS


def plain(cell: str) -> list[str]:
    """The names in a cell, without their backquotes."""
    return [name.strip("`") for name in cell.split(", ")]


# --- Both subprotocols -------------------------------------------------------


def test_the_table_of_subprotocols_is_the_code() -> None:
    said = {name.strip("`"): path.strip("`") for name, path, _ in PAGE.table("| subprotocol | path")}
    assert said == {one.SUBPROTOCOL: one.PATH for one in (worker_frames, event_frames)}


def test_the_table_of_error_codes_has_every_code_once() -> None:
    said = [name for cell, _, _ in PAGE.table("| code | meaning") for name in plain(cell)]
    assert sorted(said) == sorted(ErrorCode)


# --- pulse.worker.v1 ---------------------------------------------------------


def test_the_table_of_messages_is_the_vocabulary() -> None:
    said = {
        name.strip("`"): (side, plain(body), [part.strip("`") for part in answer.split(": ")])
        for name, side, body, answer in PAGE.table("| type | from | body")
    }
    answers = {
        "worker.capacity": ("capacity", "welcome"),
        "worker.resume": ("attempt", "lease"),
        "task.start": ("attempt", "commandResult"),
        "task.renew": ("attempt", "commandResult"),
        "task.finish": ("finish", "commandResult"),
        "task.submit": ("submit", "submitted"),
        "task.recall": ("recall", "recalled"),
    }
    assert answers.keys() == VOCABULARY.requests.keys()
    assert said == {
        VOCABULARY.hello: ("client", ["hello"], [VOCABULARY.welcome, "welcome"]),
        **{name: ("client", [body], [ACK, reply]) for name, (body, reply) in answers.items()},
        "task.assign": ("server", ["assignment"], ["nothing"]),
        "task.cancel": ("server", ["cancellation"], ["nothing"]),
    }
    assert {"task.assign", "task.cancel"} == VOCABULARY.pushes.keys()


def test_the_table_of_outcomes_is_what_a_report_may_say() -> None:
    rows = {outcome: (code, retryable) for outcome, code, retryable, _ in PAGE.table("| outcome | `error_code`")}
    assert list(rows) == list(Outcome)
    for outcome, (code, retryable) in rows.items():
        for given in (None, "", "X"):
            for again in (None, False, True):
                code_fits = given != "X" if code == "absent, or empty" else given == "X"
                retry_fits = again is not True or retryable == "true or false"
                said = {"outcome": outcome, "error_code": given, "retryable": again}
                assert _reports(said) is (code_fits and retry_fits), said


def _reports(said: dict[str, Any]) -> bool:
    body = {**attempt().to_body(), **{name: value for name, value in said.items() if value is not None}}
    try:
        Finish.parse(parse(json.dumps(body).encode(), max_bytes=1_000))
    except InvalidValue:
        return False
    return True


def test_the_table_of_decisions_has_every_one() -> None:
    assert [name for cell, _ in PAGE.table("| decision | reason") for name in plain(cell)] == list(Decision)


def test_the_table_of_refusals_names_requests_and_codes_that_there_are() -> None:
    refusals = PAGE.table("| request | code | reason")
    requests = {one for cell, _, _ in refusals for one in plain(cell)} - {"any about an attempt", "every one"}
    assert requests <= VOCABULARY.requests.keys() | {VOCABULARY.hello}
    assert {one for _, cell, _ in refusals for one in plain(cell)} <= set(ErrorCode)


# --- The conversations -------------------------------------------------------


@pytest.mark.parametrize(
    ("conversation", "unanswered"),
    [
        (A_TASK, ()),
        (LOST, ("00000000000000000000000000000014",)),
        (AGAIN, ()),
        (ZOMBIE, ()),
        (SUBMITTED, ()),
        (REFUSED, ()),
    ],
    ids=["a task", "a lost answer", "connected again", "a zombie", "a submission", "refused"],
)
def test_the_conversations_are_ones_that_both_ends_would_have(
    conversation: list[tuple[str, dict[str, Any]]], unanswered: tuple[str, ...]
) -> None:
    for side, frame in conversation:
        assert CORPUS.accepts(f"#/$defs/{side}Frame", frame)
    _, lost = replay(VOCABULARY, conversation)
    assert lost == unanswered


def test_the_conversations_show_every_type_of_message() -> None:
    shown = {frame["type"] for conversation in CONVERSATIONS for _, frame in conversation}
    assert shown == {VOCABULARY.hello, VOCABULARY.welcome, ACK, ERROR, *VOCABULARY.requests, *VOCABULARY.pushes}


def test_a_report_is_repeated_as_it_was_over_the_same_instances_next_session() -> None:
    first = next(frame for _, frame in LOST if frame["type"] == "task.finish")
    second = next(frame for _, frame in AGAIN if frame["type"] == "task.finish")
    assert (first["message_id"], first["body"]) == (second["message_id"], second["body"])
    assert first["session_id"] != second["session_id"]
    assert LOST[0][1]["body"] == AGAIN[0][1]["body"]


def test_every_secret_on_the_page_is_one_of_its_own() -> None:
    secrets = {
        (body.get("instance_id") or body["attempt_id"]): body.get("instance_secret") or body["lease_secret"]
        for conversation in CONVERSATIONS[:-1]
        for side, frame in conversation
        if side == "client" and {"instance_secret", "lease_secret"} & (body := frame["body"]).keys()
    }
    assert len(set(secrets.values())) == len(secrets) == 8
