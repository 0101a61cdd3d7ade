"""Groups of commands over a pool that a test holds in its hands: who goes with whom, and whose verdict is whose."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeAlias, cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage, StatementFailed, unconfirmed_behind
from orbit.mysql.group_commit import ALONE, BatchLimits, GroupCommit
from orbit.mysql.pool import LanePool

Verdicts: TypeAlias = Sequence[Any]
SOON = 5.0


class Refused(Exception):
    """A verdict."""


class Pool:
    """Commits when told to. `committed` has the commands of each transaction that was."""

    def __init__(self, *, held: bool = False) -> None:
        self.open = asyncio.Event()
        if not held:
            self.open.set()
        self.entered = asyncio.Semaphore(0)
        self.committed: list[list[Any]] = []
        self.fate: Callable[[], None] = lambda: None
        self.decided: list[Any] = []

    async def run(self, work: Callable[[Any], Awaitable[Any]], *, budget_s: float) -> Any:
        assert budget_s <= SOON
        self.decided = []
        value = await work(self)
        decided = self.decided
        self.entered.release()
        await self.open.wait()
        self.fate()
        self.committed.append(decided)
        return value

    run_again = run


def groups(pool: Pool, **limits: Any) -> GroupCommit:
    return GroupCommit(cast("LanePool", pool), BatchLimits(**{"patience_s": SOON, **limits}))


async def echo(tx: Any, scope: str, commands: Sequence[Any]) -> Verdicts:
    tx.decided = [*commands]
    return [f"{scope}:{one}" for one in commands]


async def begin(
    commits: GroupCommit, commands: Sequence[Any], work: Any = echo, **more: Any
) -> list[asyncio.Task[Any]]:
    """Have each command wait or be under way, in order."""
    tasks = [asyncio.create_task(commits.run(work, "q", one, budget_s=SOON, **more)) for one in commands]
    await asyncio.sleep(0)
    return tasks


async def test_what_arrives_while_one_is_under_way_goes_together_next() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    first = await begin(commits, [1])
    await pool.entered.acquire()
    others = await begin(commits, [2, 3, 4])
    pool.open.set()
    assert await asyncio.gather(*first, *others) == ["q:1", "q:2", "q:3", "q:4"]
    assert pool.committed == [[1], [2, 3, 4]]
    assert (commits.tally.groups, commits.tally.commands, commits.tally.grouped, commits.tally.largest) == (2, 4, 3, 3)


async def test_what_arrives_in_one_turn_of_the_loop_is_one_group_and_scopes_are_apart() -> None:
    pool = Pool()
    commits = groups(pool)
    assert await asyncio.gather(
        *(commits.run(echo, scope, one, budget_s=SOON) for one in (1, 2) for scope in ("a", "b"))
    ) == ["a:1", "b:1", "a:2", "b:2"]
    assert sorted(pool.committed) == [[1, 2], [1, 2]]


async def test_a_refusal_is_one_commands_own() -> None:
    async def work(tx: Any, _: str, commands: Sequence[int]) -> Verdicts:
        tx.decided = [one for one in commands if one != 2]
        return [Refused(one) if one == 2 else one for one in commands]

    pool = Pool()
    ended = await asyncio.gather(*await begin(groups(pool), [1, 2, 3], work), return_exceptions=True)
    assert [ended[0], ended[2]] == [1, 3]
    assert isinstance(ended[1], Refused)
    assert pool.committed == [[1, 3]]


@pytest.mark.parametrize(
    "failure",
    [
        NotCommitted(1213, Kind.RETRY, Stage.WORKING),
        StatementFailed(1062, Kind.DATA),
        Refused("of the whole set"),
        RuntimeError("a matched count differs"),
    ],
)
async def test_a_failed_group_runs_alone_and_only_the_bad_command_fails(failure: Exception) -> None:
    async def work(tx: Any, _: str, commands: Sequence[int]) -> Verdicts:
        if 2 in commands:
            raise failure
        tx.decided = [*commands]
        return commands

    pool = Pool()
    commits = groups(pool)
    ended = await asyncio.gather(*await begin(commits, [1, 2, 3], work), return_exceptions=True)
    assert ended == [1, failure, 3]
    assert sorted(pool.committed) == [[1], [3]]
    assert commits.tally.alone_after_group == 3


async def test_a_verdict_may_send_one_command_away_to_run_alone() -> None:
    async def work(tx: Any, _: str, commands: Sequence[int]) -> Verdicts:
        group = len(commands) > 1
        tx.decided = [one for one in commands if not (group and one == 2)]
        return [ALONE if group and one == 2 else one for one in commands]

    pool = Pool()
    assert await asyncio.gather(*await begin(groups(pool), [1, 2, 3], work)) == [1, 2, 3]
    assert pool.committed == [[1, 3], [2]]


async def test_an_unconfirmed_commit_is_everybodys() -> None:
    def lose() -> None:
        raise CommitUnconfirmed(2013, 7)

    pool = Pool()
    pool.fate = lose
    ended = await asyncio.gather(*await begin(groups(pool), [1, 2, 3]), return_exceptions=True)
    assert [type(one) for one in ended] == [CommitUnconfirmed] * 3
    assert len({id(one) for one in ended}) == 3, "each caller has an exception of its own"


async def test_commands_that_share_a_key_follow_one_another_in_order() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    tasks = [
        asyncio.create_task(commits.run(echo, "q", name, keys=(name[0],), budget_s=SOON))
        for name in ("a1", "a2", "b1", "a3", "b2")
    ]
    pool.open.set()
    await asyncio.gather(*tasks)
    assert pool.committed == [["a1", "b1"], ["a2", "b2"], ["a3"]]


async def test_a_cancelled_caller_leaves_the_others_alone() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    first = await begin(commits, [1, 2])
    await pool.entered.acquire()
    waiting = await begin(commits, [3, 4])
    first[0].cancel()
    waiting[0].cancel()
    await asyncio.sleep(0)
    pool.open.set()
    assert await first[1] == "q:2"
    assert await waiting[1] == "q:4"
    assert pool.committed == [[1, 2], [4]], "what is under way goes on; what waits is taken back"


async def test_a_cancelled_caller_learns_whether_its_command_had_begun() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    begun = await begin(commits, [1])
    await pool.entered.acquire()
    waiting = await begin(commits, [2])
    doubts = []
    for task in (*begun, *waiting):
        task.cancel()
        with pytest.raises(asyncio.CancelledError) as caught:
            await task
        doubts.append(unconfirmed_behind(caught.value) is not None)
    assert doubts == [True, False]
    pool.open.set()
    await commits.close()
    assert pool.committed == [[1]]


async def test_a_command_may_bring_its_own_way_to_run_alone_and_is_told_what_its_group_failed_with() -> None:
    failure = StatementFailed(1690, Kind.DATA)
    told: list[tuple[int, Exception | None]] = []

    async def work(tx: Any, _: str, commands: Sequence[int]) -> Verdicts:
        if 2 in commands:
            raise failure
        return commands

    def by_itself(number: int) -> Callable[[float, Exception | None], Awaitable[str]]:
        async def alone(left_s: float, why: Exception | None) -> str:
            assert 0 < left_s <= SOON
            told.append((number, why))
            if number == 2:
                raise Refused(number)
            return f"alone {number}"

        return alone

    commits = groups(Pool())
    run = commits.run
    assert await run(work, "q", 0, budget_s=SOON, alone=by_itself(0)) == "alone 0"
    ended = await asyncio.gather(
        *(run(work, "q", one, budget_s=SOON, alone=by_itself(one)) for one in (1, 2, 3)), return_exceptions=True
    )
    assert (ended[0], type(ended[1]), ended[2]) == ("alone 1", Refused, "alone 3")
    assert told == [(0, None), (1, failure), (2, failure), (3, failure)]


async def test_groups_are_bounded_by_count_and_by_bytes() -> None:
    pool = Pool()
    await asyncio.gather(*await begin(groups(pool, commands=2), [1, 2, 3]))
    assert pool.committed == [[1, 2], [3]]
    pool = Pool()
    await asyncio.gather(*await begin(groups(pool, size_bytes=100), [1, 2, 3], size=50))
    assert pool.committed == [[1, 2], [3]]
    pool = Pool()
    await asyncio.gather(*await begin(groups(pool, size_bytes=100), [1, 2], size=500))
    assert pool.committed == [[1], [2]], "one that is too large for any group goes by itself"


async def test_whoever_finds_no_room_to_wait_ends_with_its_own_deadline() -> None:
    pool = Pool(held=True)
    commits = groups(pool, waiting=1)
    first = await begin(commits, [1])
    with pytest.raises(NotCommitted) as caught:
        await commits.run(echo, "q", 2, budget_s=0.01)
    assert caught.value.stage is Stage.OPENING
    pool.open.set()
    assert await first[0] == "q:1"
    assert await commits.run(echo, "q", 3, budget_s=SOON) == "q:3"


async def test_a_command_whose_time_ran_out_while_it_waited_is_not_begun() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    first = await begin(commits, [1])
    await pool.entered.acquire()
    late = asyncio.create_task(commits.run(echo, "q", 2, budget_s=0.0))
    await asyncio.sleep(0)
    pool.open.set()
    with pytest.raises(NotCommitted):
        await late
    assert await first[0] == "q:1"
    assert pool.committed == [[1]]


async def test_a_slow_group_does_not_hold_up_the_next_one() -> None:
    pool = Pool(held=True)
    commits = groups(pool, patience_s=0.01)
    first = await begin(commits, [1], keys=("a",))
    await pool.entered.acquire()
    same_key = await begin(commits, [2], keys=("a",))
    other = await begin(commits, [3], keys=("b",))
    await pool.entered.acquire()
    assert not first[0].done()
    pool.open.set()
    assert await asyncio.gather(*first, *same_key, *other) == ["q:1", "q:2", "q:3"]
    assert pool.committed[-1] == [2], "a key under way is still waited for"


async def test_a_command_can_make_the_next_group_wait_longer() -> None:
    pool = Pool(held=True)
    commits = groups(pool, patience_s=0)
    first = asyncio.create_task(commits.run(echo, "q", 1, budget_s=SOON, patience_s=SOON))
    await pool.entered.acquire()
    second = await begin(commits, [2])
    for _ in range(20):
        await asyncio.sleep(0)
    assert pool.entered.locked()
    pool.open.set()
    assert await asyncio.gather(first, *second) == ["q:1", "q:2"]


async def test_full_groups_run_side_by_side_up_to_a_limit() -> None:
    pool = Pool(held=True)
    commits = groups(pool, commands=2, parallel=2)

    callers = [asyncio.create_task(commits.run(echo, "a", one, budget_s=SOON)) for one in range(7)]
    for _ in range(2):
        await asyncio.wait_for(pool.entered.acquire(), SOON)
    for _ in range(20):
        await asyncio.sleep(0)
    assert pool.entered.locked()  # a third one has to wait

    pool.open.set()
    assert await asyncio.gather(*callers) == [f"a:{one}" for one in range(7)]
    assert pool.committed == [[0, 1], [2, 3], [4, 5], [6]]


async def test_enough_commands_do_not_wait_for_the_transaction_in_progress() -> None:
    pool = Pool(held=True)
    commits = groups(pool, enough=3, patience_s=60)
    first = await begin(commits, [1])
    await pool.entered.acquire()
    few = await begin(commits, [2, 3])
    for _ in range(20):
        await asyncio.sleep(0)
    assert pool.entered.locked()
    one_more = await begin(commits, [4])
    await asyncio.wait_for(pool.entered.acquire(), SOON)
    pool.open.set()
    assert await asyncio.gather(*first, *few, *one_more) == ["q:1", "q:2", "q:3", "q:4"]
    assert pool.committed == [[1], [2, 3, 4]]


async def test_a_large_command_does_not_wait_for_the_transaction_in_progress() -> None:
    pool = Pool(held=True)
    commits = groups(pool, enough_bytes=100, patience_s=60)
    first = await begin(commits, [1])
    await pool.entered.acquire()
    small = await begin(commits, [2], size=50)
    for _ in range(20):
        await asyncio.sleep(0)
    assert pool.entered.locked()
    large = await begin(commits, [3], size=50)
    await asyncio.wait_for(pool.entered.acquire(), SOON)
    pool.open.set()
    assert await asyncio.gather(*first, *small, *large) == ["q:1", "q:2", "q:3"]
    assert pool.committed == [[1], [2, 3]]


async def test_it_is_drained_when_the_last_group_has_ended_also_without_its_caller() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    (first,) = await begin(commits, [1])
    await pool.entered.acquire()
    first.cancel()
    drained = asyncio.create_task(commits.drained())
    await asyncio.sleep(0)
    assert not drained.done()
    pool.open.set()
    await drained
    assert pool.committed == [[1]]


async def test_closing_waits_for_what_is_under_way_and_takes_nothing_more() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    first = await begin(commits, [1])
    closing = asyncio.create_task(commits.close())
    await asyncio.sleep(0)
    with pytest.raises(RuntimeError):
        await commits.run(echo, "q", 2, budget_s=SOON)
    assert not closing.done()
    pool.open.set()
    await closing
    assert first[0].done()
    assert await first[0] == "q:1"


@pytest.mark.parametrize("turns", range(8))
async def test_closing_without_waiting_answers_everybody(turns: int) -> None:
    """The tasks for the next group, and for the commands of a failed one, may not have begun yet."""

    async def work(tx: Any, _: str, commands: Sequence[int]) -> Verdicts:
        if len(commands) > 1:
            raise Refused("of the whole set")
        return await echo(tx, "q", commands)

    commits = groups(Pool())
    asked = await begin(commits, [1, 2, 3], work)
    for _ in range(turns):
        await asyncio.sleep(0)
    await commits.close(within_s=0)
    async with asyncio.timeout(SOON):
        ended = await asyncio.gather(*asked, return_exceptions=True)
    assert all(isinstance(one, NotCommitted | str) for one in ended), ended


async def test_closing_cancels_what_takes_longer_than_it_may() -> None:
    pool = Pool(held=True)
    commits = groups(pool)
    first = await begin(commits, [1, 2])
    await pool.entered.acquire()
    waiting = await begin(commits, [3])
    async with asyncio.timeout(SOON):
        await commits.close(within_s=0.01)
    ended = await asyncio.gather(*first, *waiting, return_exceptions=True)
    assert [str(one) for one in ended] == [
        str(NotCommitted(None, Kind.RETRY, Stage.WORKING, "the group was cancelled"))
    ] * 3
    assert pool.committed == []


@settings(max_examples=150, deadline=None)
@given(
    st.lists(
        st.tuples(st.sampled_from("abc"), st.sampled_from(["good", "refused", "bad", "alone"]), st.integers(0, 3)),
        max_size=25,
    ),
    st.integers(1, 6),
)
async def test_whatever_comes_each_has_its_own_verdict_and_nothing_is_left(
    script: list[tuple[str, str, int]], most: int
) -> None:
    async def work(tx: Any, _: str, commands: Sequence[tuple[int, str]]) -> Verdicts:
        await asyncio.sleep(0)
        if any(kind == "bad" for _, kind in commands):
            raise StatementFailed(1406, Kind.DATA)
        group = len(commands) > 1
        verdicts: list[Any] = []
        written: list[int] = []
        for number, kind in commands:
            if kind == "refused":
                verdicts.append(Refused(number))
            elif kind == "alone" and group:
                verdicts.append(ALONE)
            else:
                verdicts.append(number)
                written.append(number)
        tx.decided = written
        return verdicts

    pool = Pool()
    commits = groups(pool, commands=most)
    tasks = []
    for number, (key, kind, turns) in enumerate(script):
        tasks.append(asyncio.create_task(commits.run(work, "q", (number, kind), keys=(key,), budget_s=SOON)))
        for _ in range(turns):
            await asyncio.sleep(0)
    ended = await asyncio.gather(*tasks, return_exceptions=True)
    for number, (_, kind, _) in enumerate(script):
        expected: Any = {"refused": Refused, "bad": StatementFailed}.get(kind, int)
        assert isinstance(ended[number], expected)
    written = [number for one in pool.committed for number in one]
    assert sorted(written) == [n for n, (_, kind, _) in enumerate(script) if kind in {"good", "alone"}]
    for key in "abc":
        of_key = [number for number in written if script[number][0] == key]
        assert of_key == sorted(of_key), "commands of one key keep their order"
    await commits.drained()
    assert not commits._lines
    assert not commits._tasks


async def test_waiting_for_a_command_that_waits_itself_costs_no_time() -> None:
    """The third command has no key in common with the first, which is in progress, but with the second."""
    pool = Pool(held=True)
    commits = groups(pool, patience_s=0)
    ended = [
        *await begin(commits, [1], keys=("a",)),
        *await begin(commits, [2], keys=("a", "b")),
        *await begin(commits, [3], keys=("b",)),
    ]
    await pool.entered.acquire()
    begun = 0
    create = commits._own

    def counted(coroutine: Any) -> asyncio.Task[None]:
        nonlocal begun
        begun += 1
        return create(coroutine)

    commits._own = counted  # type: ignore[method-assign]
    for _ in range(200):
        await asyncio.sleep(0)
    assert begun <= 2
    pool.open.set()
    assert await asyncio.gather(*ended) == ["q:1", "q:2", "q:3"]
    assert pool.committed == [[1], [2], [3]]


async def test_a_full_group_does_not_wait_for_more_commands() -> None:
    """Under load, another command arrives in each turn of the event loop."""
    pool = Pool()
    commits = groups(pool, commands=4)
    ended: list[asyncio.Task[Any]] = []
    for number in range(200):
        ended += await begin(commits, [number])
        if pool.committed:
            break
    await asyncio.gather(*ended)
    assert len(ended) < 50
    assert len(pool.committed[0]) == 4


async def test_a_command_lingers_until_one_comes_that_is_in_a_hurry() -> None:
    pool = Pool()
    commits = groups(pool)
    lingering = await begin(commits, [1, 2], linger_s=3600)
    assert not (await asyncio.wait(lingering, timeout=0.05))[0]
    await asyncio.gather(*lingering, *await begin(commits, [3]))
    await asyncio.gather(*await begin(commits, [4], linger_s=0.001))
    assert pool.committed == [[1, 2, 3], [4]]
