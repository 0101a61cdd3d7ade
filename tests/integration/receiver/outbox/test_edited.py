"""No row that somebody has edited ends a receiver or a command, or holds up another row."""

from functools import partial

import httpx
import pytest

from tests.support.database import admin
from tests.support.page_login import AUTH
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.outbox_application import Application
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.receiver.fixtures.relays import leader


def with_payload(text):
    return f"""request = REPLACE(request, '"payload":0', CONCAT('"payload":', {text}))"""


def with_member(text):
    return f"request = CONCAT('{{{text},', SUBSTRING(request, 2))"


HALF_A_PAIR = "_ucs2 X'D800'"  # MySQL stores this, although it is not UTF-8
UNREADABLE = 3 * "\N{REPLACEMENT CHARACTER}"
TEXTS = ("handler", "request_sha256", "trace", "task_id", "reason")
ODD_DATES = ("0000-00-00", "0000-01-01", "2020-00-15", "2020-02-31")
# Each key has an edit of its row, and the state in which the row ends.
EDITS = {
    "deep": (with_payload("REPEAT('[', 1100), REPEAT(']', 1100)"), "refused"),
    "deeper": (with_payload("""REPEAT('{"a":', 30000), 1, REPEAT('}', 30000)"""), "refused"),
    "empty": ("request = ''", "refused"),
    "no-json": (with_payload("'NaN'"), "refused"),
    "half-an-escape": (with_payload("""'"', CHAR(92 USING ascii), 'ud800"'"""), "refused"),
    "not-utf8": (f"request = REPLACE(CONVERT(request USING ucs2), _ucs2 X'0067', {HALF_A_PAIR})", "refused"),
    f"key-{UNREADABLE}": (f"operation_key = CONCAT(CONVERT('key-' USING ucs2), {HALF_A_PAIR})", "waiting"),
    "texts": (", ".join(f"{name} = {HALF_A_PAIR}" for name in TEXTS), "submitted"),
    "many-digits": (with_payload("REPEAT('9', 5001)"), "refused"),
    "exponent": (with_payload("'1e99999999999999999999'"), "refused"),
    "huge": (with_payload("""'"', REPEAT('x', 16000000), '"'"""), "refused"),
    "huge-delay": (with_member(f'"delay_ms":{"9" * 5000}'), "refused"),
    "wrong-type": (with_member('"labels":[1]'), "refused"),
    "last-day": (with_member('"not_before":"9999-12-31T23:59:59-23:59"'), "refused"),
    "no-day": (with_member('"not_before":"2026-02-31T00:00:00Z"'), "refused"),
    "second-queue": (with_member(f'"queue_id":"{"0" * 32}"'), "refused"),
    "ключ": ("handler = ''", "refused"),
    "two\nlines": ("handler = '北'", "refused"),
    "trace": ("trace = '北\n 京'", "submitted"),
    "trace-of-one-word": ("trace = ''", "submitted"),
    "too-few-bytes": (with_payload("""'"', REPEAT('x', 5000), '"'""") + ", request_bytes = 0", "submitted"),
    "too-many-bytes": ("request_bytes = 4294967295", "submitted"),
    "digest": ("request_sha256 = '北'", "submitted"),
    **{f"created-{day}": (f"created_at = '{day}'", "submitted") for day in (*ODD_DATES, "9999-12-31")},
    **{f"due-{day}": (f"due_at = '{day}', queue_id = ''", "submitted") for day in ODD_DATES},
    "queue": ("queue_id = '北'", "waiting"),
    "unreadable-state": (f"state = {HALF_A_PAIR}, queue_id = {HALF_A_PAIR}", UNREADABLE),
    "chosen-queue": ("chosen_queue_id = 'none'", "waiting"),
    "never-due": ("due_at = '9999-12-31 23:59:59.999999'", "waiting"),
    **{
        f"{state}-{day}": (
            f"state = '{state}', reason = 'why', queue_id = 'none', created_at = '{day}', due_at = '{day}'",
            state,
        )
        for state in ("waiting", "refused")
        for day in ODD_DATES
    },
    "without-task": ("state = 'submitted', created_at = '0000-00-00'", "submitted"),
    "wrong-task": ("state = 'submitted', task_id = '北'", "submitted"),
    "state": ("state = '北'", "北"),
    "good": ("reason = NULL", "submitted"),
}
STATES = {key: state for key, (_, state) in EDITS.items()}


@pytest.fixture
async def edit(application: Application, receiver):
    """A function that makes the edited row with a key. Until then, that row has a state which no relay looks at."""

    async def make(key):
        change = f"UPDATE receiver_outbox SET state = 'waiting', operation_key = %s, {EDITS[key][0]}"
        await session.sql(f"{change} WHERE operation_key = %s", key, str([*EDITS].index(key)))

    await application.commit(*map(str, range(len(EDITS))), queue_id=application.queue_id)
    await application.sql("UPDATE receiver_outbox SET state = 'unedited'")
    async with admin.session(receiver.dsns.admin) as session:
        await session.sql("SET sql_mode = 'ALLOW_INVALID_DATES'")
        yield make


@pytest.fixture
async def edited(application: Application, edit):
    for key in EDITS:
        await edit(key)
    return application


async def states(application):
    rows = await application.sql("SELECT CAST(operation_key AS BINARY), CAST(state AS BINARY) FROM receiver_outbox")
    return dict([one.decode(errors="replace") for one in row.values()] for row in rows)


async def assert_readable_ones_were_sent(application):
    assert await application.sql("SELECT 1 FROM receiver_outbox WHERE state = 'refused' AND reason IS NULL") == []
    sent = STATES.keys() - {"without-task", "wrong-task"}
    assert await application.tasks() == sorted(key for key in sent if STATES[key] == "submitted")


@pytest.mark.long
async def test_the_relay_sets_unreadable_rows_aside_and_submits_the_others(edited):
    async with edited.receiver():
        await eventually(partial(states, edited), STATES.__eq__)
    await assert_readable_ones_were_sent(edited)


@pytest.mark.long
async def test_so_does_a_leader_that_finds_them_one_by_one_and_claims_none(application, edit):
    async with application.receiver():
        await leader(application)
        for key, state in STATES.items():
            await edit(key)
            await eventually(partial(states, application), lambda found: found[key] == state)  # noqa: B023
    assert await states(application) == STATES
    await assert_readable_ones_were_sent(application)


@pytest.mark.long
async def test_commands_show_and_give_up_edited_rows(edited, ran):
    async def run(line):
        return (await ran(line, variables=edited.variables))[0]

    assert {one["key"] for one in (await run("outbox list --all --json")).objects} == STATES.keys() - {
        "state",
        "unreadable-state",
    }
    assert (await run("status --json")).objects[0]["outbox_refused"] == len(ODD_DATES)
    assert (await run("show task --key created-0000-00-00 --json")).objects[0]["state"] == "waiting"
    lost = (await run("verify --platform --json")).objects
    assert {one["key"] for one in lost if "key" in one} == {"without-task", "wrong-task"}
    assert (await run("outbox resubmit")).out == "resubmitted=2\n"
    assert (await run("outbox retry waiting-0000-00-00 refused-0000-00-00 waiting-2020-02-31")).out == "retried=3\n"
    assert (await run("outbox discard --all")).out == f"discarded={len(ODD_DATES) - 1}\n"


@pytest.mark.long
async def test_the_page_and_the_metrics_show_edited_rows(edited):
    addresses = ("--http=127.0.0.1:0", "--page=127.0.0.1:0")
    async with ReceiverProcess("consume", *addresses, variables=edited.variables) as running:
        (metrics,), (page,) = [await running.logged(message(text)) for text in ("monitoring", "page")]
        async with httpx.AsyncClient(auth=AUTH, timeout=30) as http:
            assert "receiver_outbox_tasks{" in (await http.get(f"http://{metrics['address']}/metrics")).text
            for path in ("results", "find?id=waiting-0000-00-00", "find?id=texts"):
                assert "In the outbox" in (await http.get(page["url"] + path)).text
