"""Each message of a chain has all later steps, so those of a long chain are stored compressed. With `run_tasks`."""

import json

import pytest
from celery import chain, chord

from receiver.flows.retention.chords import decode_for_search
from tests.support.database.revealing import OLD_KEY
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures

STEPS = 14
PICKLE = {"task_serializer": "pickle", "accept_content": ["pickle", "json"]}


async def messages_in(receiver):
    rows = await receiver.sql("SELECT request FROM receiver_outbox")
    return [json.loads(row["request"])["payload"] for row in rows]


@pytest.mark.parametrize(
    "settings", [{}, *(pytest.param(other, marks=pytest.mark.long) for other in (PICKLE, {"task_compression": "gzip"}))]
)
async def test_a_compressed_step_has_its_chain_and_can_be_retried_and_searched(make_site, receiver, settings):
    site, seen = make_site(**settings), []

    def work(task, number):
        if number == 1 and not task.request.retries:
            raise task.retry(countdown=0)
        seen.append((task.request.id, [step["options"]["task_id"] for step in task.request.chain or ()]))
        return number + 1

    step = site.task(work, bind=True)
    result = await site.ended(chord([chain(step.s(0), *(step.s() for _ in range(STEPS - 1)))], site.echo.s()))
    assert site.calls == [[STEPS]]
    ids = [task_id for task_id, _ in seen]
    assert [rest for _, rest in seen] == [ids[:number:-1] for number in range(STEPS)]

    second, retry = (message for message in await messages_in(receiver) if message["headers"]["id"] == ids[1])
    for message in (second, retry):
        assert len(message["body"]) < 1500
        assert message["headers"]["argsrepr"] in {"(1,)", "[1]"}
        assert decode_for_search(message).is_whole
        assert decode_for_search(message).mentioned_groups([result.parent.id, "another"]) == {result.parent.id}
    assert not decode_for_search(second | {"body": second["body"][:100]}).is_whole
    assert not decode_for_search(second | {"body": "AAAA"}).is_whole


@pytest.mark.long
async def test_the_length_of_an_encrypted_step_does_not_depend_on_its_content(site, receiver, monkeypatch):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", OLD_KEY)
    step, secret = site.task(lambda value: value, encrypted=True), "x" * 20_000
    assert await site.value(chain(step.s(secret), *(step.s() for _ in range(STEPS - 1)))) == secret
    assert [len(message["encrypted"]) > len(secret) for message in await messages_in(receiver)] == [True] * STEPS
