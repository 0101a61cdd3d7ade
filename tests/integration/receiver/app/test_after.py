"""The option `after`, with `run_tasks`."""

from asyncio import to_thread

import pytest

from orbit.sdk import InvalidRequest
from receiver import App
from receiver.testing import run_tasks
from tests.support.receiver.library import engine_of
from tests.support.receiver.notes_shop import shop  # noqa: F401 - a fixture

app = App()
calls = []


@app.task("after.step")
def step(word: str) -> str:
    calls.append(word)
    if word == "broken":
        raise ValueError(word)
    return word


@pytest.fixture(autouse=True)
def no_calls():
    calls.clear()


async def write(shop, *statements):  # noqa: F811
    def execute():
        with engine_of(shop.run_dsn).begin() as connection:
            for one in statements:
                one(connection) if callable(one) else connection.execute(one)

    await to_thread(execute)


async def run(shop):  # noqa: F811
    return [(one.key, one.state) for one in await run_tasks(app, dsn=shop.dsn, raise_errors=False)]


async def test_a_task_starts_after_all_that_it_waits_for(shop):  # noqa: F811
    await write(
        shop,
        step.statement("a", key="a"),
        step.statement("b", key="b", after=["a"]),
        step.statement("c", key="c", after=[]),
        step.statement("d", key="d", after=["b", "c"], priority=9),
    )
    await run(shop)
    assert calls == ["a", "c", "b", "d"]
    await write(shop, step.statement("e", key="e", after=["a", "d"]))
    assert await run(shop) == [("e", "SUCCEEDED")]


async def test_a_failure_holds_a_task_unless_any_end_will_do(shop):  # noqa: F811
    await write(
        shop,
        step.statement("broken", key="a"),
        step.statement("held", key="b", after=["a"]),
        step.statement("tidy", key="c", after=["a"], after_any_end=True),
    )
    assert await run(shop) == [("a", "NEEDS_REVIEW"), ("c", "SUCCEEDED")]
    await write(shop, lambda connection: step.cancel("b", connection))
    assert (await run(shop), calls) == ([("b", "CANCELLED")], ["broken", "tidy"])


async def test_an_unknown_key_is_refused_with_its_name(shop):  # noqa: F811
    with pytest.raises(InvalidRequest, match="nobody"):
        await write(shop, step.statement("a", key="a"), step.statement("b", after=["a", "nobody"]))
