"""What `execute`, `execute_later` and `fetch` do with an empty list, for each form of a statement."""

import pytest
from sqlalchemy import String, bindparam, delete, insert, literal, select, text, update

from tests.support.receiver.fixtures.notes_table import Note, apply, notes

pytestmark = pytest.mark.lowest

FIND = "SELECT name FROM notes WHERE name = :name"
RENAME = "UPDATE notes SET name = :name"

COMPLETE_QUERIES = {
    "string": "SELECT name FROM notes",
    "bound text": text(FIND).bindparams(name="old"),
    "bound text with columns": text(FIND).bindparams(name="old").columns(name=String),
    "bound list": text("SELECT name FROM notes WHERE name IN :names").bindparams(
        bindparam("names", ["old"], expanding=True)
    ),
    "literal": select(Note.name).where(Note.name == "old"),
    "default": select(Note.name).where(Note.name == bindparam("name", "old")),
    "params": select(Note.name).where(Note.name == bindparam("name")).params(name="old"),
}
INCOMPLETE_QUERIES = {
    "string": FIND,
    "text": text(FIND),
    "partly bound text": text(f"{FIND} OR :other").bindparams(name="old"),
    "select": select(Note.name).where(Note.name == bindparam("name")),
}
WRITES_WITHOUT_PARAMETERS = {
    "string": "UPDATE notes SET name = 'new'",
    "text": text("UPDATE notes SET name = 'new'"),
    "update": update(Note).values(name="new"),
    "delete": delete(Note).where(Note.name == "old"),
    "insert of rows": insert(Note).values([{"name": "new"}]),
    "insert from a query": insert(Note).from_select(["name"], select(literal("new"))),
}
WRITES_WITH_PARAMETERS = {
    "string": RENAME,
    "text": text(RENAME),
    "bound text": text(RENAME).bindparams(name="new"),
    "insert": insert(Note),
    "insert with values": insert(Note).values(name="new"),
    "update": update(Note),
    "update with a default": update(Note).values(name=bindparam("new_name", "new")),
}


@pytest.fixture(autouse=True)
async def old_note(receiver, lane):
    await receiver.sql("INSERT INTO notes VALUES ('old')")


async def fetched(lane, queries):
    rows = {}

    def handler(tx, _):
        rows.update({form: tx.fetch(query, []) for form, query in queries.items()})

    await apply(lane, handler)
    return rows


async def forms_that_write(lane, method, statements, empty):
    forms = set()

    def handler(tx, _):
        for form, statement in statements.items():
            savepoint = tx.connection.begin_nested()
            getattr(tx, method)(statement, empty)
            if tx.fetch("SELECT name FROM notes") != [("old",)]:
                forms.add(form)
            savepoint.rollback()

    await apply(lane, handler)
    return forms


async def test_a_query_with_all_its_values_is_fetched(lane):
    assert await fetched(lane, COMPLETE_QUERIES) == {form: [("old",)] for form in COMPLETE_QUERIES}


async def test_a_query_that_lacks_a_value_is_skipped(lane):
    assert await fetched(lane, INCOMPLETE_QUERIES) == {form: [] for form in INCOMPLETE_QUERIES}


@pytest.mark.parametrize("method", ["execute", "execute_later"])
async def test_only_a_write_without_parameters_runs(lane, method):
    statements = {(form, False): statement for form, statement in WRITES_WITHOUT_PARAMETERS.items()}
    statements |= {(form, True): statement for form, statement in WRITES_WITH_PARAMETERS.items()}
    assert await forms_that_write(lane, method, statements, []) == {(form, False) for form in WRITES_WITHOUT_PARAMETERS}


async def test_fetch_inserts_no_row_of_defaults(receiver, lane):
    await fetched(lane, {"insert": insert(Note).values(name="new")})
    assert await notes(receiver) == {"old"}


async def test_an_empty_tuple_runs_a_write_with_all_its_values(lane):
    complete = {"bound text", "insert with values", "update with a default"}
    assert await forms_that_write(lane, "execute", WRITES_WITH_PARAMETERS, ()) == complete


@pytest.mark.parametrize("method", ["execute", "execute_later", "fetch"])
@pytest.mark.with_features
async def test_a_task_is_submitted(receiver, lane, method):
    from receiver import App, outbox

    @App().task("shop.mail")
    def mail(payload: int) -> int:
        return payload

    def handler(tx, _):
        getattr(tx, method)(outbox.task("shop.charge", 1, key="plain"), [])
        getattr(tx, method)(mail.statement(1, key="app"), [])

    await apply(lane, handler)
    rows = await receiver.sql("SELECT handler FROM receiver_outbox")
    assert {row["handler"] for row in rows} == {"shop.charge", "shop.mail"}
