"""The option `after`, with `run_tasks`."""

from asyncio import to_thread

import pytest
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from orbit.sdk import InvalidRequest
from receiver import App, outbox
from receiver.testing import run_tasks, submitted
from tests.support.receiver.fixtures.manual_examples import engine_of

pytestmark = pytest.mark.lowest

app = App()
calls = []


@app.task("after.step")
def step(word: str) -> str:
    calls.append(word)
    if word == "broken":
        raise ValueError(word)
    return word


@app.task("after.once", exactly_once=True)
def once(tx, word: str):
    calls.append(word)
    if word == "spread":
        spread(tx)


@app.task("after.parent")
def parent():
    return True


@parent.on_success
def spread(tx, _event=None):
    members = [step.statement("a"), once.statement("b")]
    for one in (*members, step.statement("last", after=[one.key for one in members], priority=9)):
        tx.execute(one)


@pytest.fixture(autouse=True)
def no_calls():
    calls.clear()


async def write(shop, *statements):
    def execute():
        with engine_of(shop.run_dsn).begin() as connection:
            for one in statements:
                one(connection) if callable(one) else connection.execute(one)

    await to_thread(execute)


async def run(shop):
    return [(one.key, one.state) for one in await run_tasks(app, dsn=shop.dsn, raise_errors=False)]


async def test_a_task_starts_after_all_that_it_waits_for(shop):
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


async def test_a_failure_holds_a_task_unless_any_end_will_do(shop):
    await write(
        shop,
        step.statement("broken", key="a"),
        step.statement("held", key="b", after=["a"]),
        step.statement("tidy", key="c", after=["a"], after_any_end=True),
    )
    assert await run(shop) == [("a", "NEEDS_REVIEW"), ("c", "SUCCEEDED")]
    await write(shop, lambda connection: step.cancel("b", connection))
    assert (await run(shop), calls) == ([("b", "CANCELLED")], ["broken", "tidy"])


async def test_an_unknown_key_is_refused_with_its_name(shop):
    with pytest.raises(InvalidRequest, match="nobody"):
        await write(shop, step.statement("a", key="a"), step.statement("b", after=["a", "nobody"]))


async def test_an_async_session_and_a_task_without_an_app_can_wait_too(shop):
    engine = create_async_engine(engine_of(shop.run_dsn).url.set(drivername="mysql+aiomysql"), poolclass=NullPool)
    async with AsyncSession(engine) as session:
        await session.execute(outbox.task(step.name, "a", key="a"))
        with pytest.raises(InvalidRequest, match="nobody"):
            await session.execute(outbox.task(step.name, "never", key="b", after=["nobody"]))
        await session.execute(outbox.task(step.name, "b", key="b", after=("a",), priority=8))
        await session.execute(step.statement("c", key="c", after=(key for key in "abba"), priority=9))
        await session.commit()
    assert [one.payload for one in await submitted(dsn=shop.dsn)] == ["a", "b", "c"]
    await run(shop)
    assert calls == ["a", "b", "c"]


@pytest.mark.parametrize("first", [parent.statement, lambda: once.statement("spread")], ids=["result", "body"])
async def test_a_result_function_and_a_body_can_join_tasks_without_keys(shop, first):
    await write(shop, first())
    await run(shop)
    assert calls[-3:] == ["a", "b", "last"]


async def test_a_delayed_member_is_waited_for(shop):
    await write(shop, step.statement("a", key="a", delay_s=7200), step.statement("b", after=["a"], priority=9))
    await run(shop)
    assert calls == ["a", "b"]


async def test_a_payload_can_look_like_the_keys_that_follow_it(shop):
    word = '中}{"keys":["x"]}'
    await write(shop, step.statement("a", key="a"), step.statement(word, after=["a"]))
    assert (await submitted(dsn=shop.dsn))[-1].payload == word
    await run(shop)
    assert calls == ["a", word]


async def test_a_task_that_is_cancelled_in_a_chain_holds_the_next(shop):
    await write(
        shop,
        step.statement("a", key="a"),
        step.statement("b", key="b", after=["a"]),
        step.statement("c", key="c", after=["b"]),
        lambda connection: step.cancel("b", connection),
    )
    assert (sorted(await run(shop)), calls) == ([("a", "SUCCEEDED"), ("b", "CANCELLED")], ["a"])


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"after": "key"}, "after: must be a list"),
        ({"after": 5}, "after: must be a list"),
        ({"after": ["a", None]}, r"after\[1\]"),
        ({"after": ["a b"]}, r"after\[0\]"),
        ({"after": ["own"]}, "itself"),
        ({"after": [str(number) for number in range(10_001)]}, "10001"),
        ({"after": ["a"], "after_any_end": "yes"}, "after_any_end"),
    ],
)
def test_bad_input_is_named(options, named):
    with pytest.raises(InvalidRequest, match=named):
        step.statement("", key="own", **options)


def test_a_definition_cannot_wait():
    with pytest.raises(TypeError, match="submission"):
        App().task("name", after=["a"])(lambda: None)
