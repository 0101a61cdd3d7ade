"""Calls in groups: what arrives while a request is under way goes together in the next one, and nobody else waits."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from orbit.runtime.batched_calls import BatchedCalls

LONG_S = 3600.0


class Far:
    """The other end: notes each request, and answers when the test says so."""

    def __init__(self, **bounds: Any) -> None:
        self.requests: list[list[int]] = []
        self.answers: list[asyncio.Future[Sequence[str | Exception]]] = []
        self.calls: BatchedCalls[int, str] = BatchedCalls(self.send, **{"calls": 100, "patience_s": LONG_S, **bounds})

    async def send(self, questions: Sequence[int]) -> Sequence[str | Exception]:
        self.requests.append(list(questions))
        answer: asyncio.Future[Sequence[str | Exception]] = asyncio.get_running_loop().create_future()
        self.answers.append(answer)
        return await answer

    def ask(self, *questions: int, size: int = 0) -> list[asyncio.Task[str]]:
        return [asyncio.create_task(self.calls.call(one, size)) for one in questions]

    def answer(self, request: int) -> None:
        self.answers[request].set_result([str(one) for one in self.requests[request]])

    async def asked(self, count: int) -> None:
        """Wait for so many requests in all."""
        async with asyncio.timeout(10):
            while len(self.requests) < count:
                await asyncio.sleep(0)


async def settled() -> None:
    """Let everything run that can run."""
    for _ in range(20):
        await asyncio.sleep(0)


async def test_a_call_alone_goes_at_once_and_what_comes_meanwhile_goes_together() -> None:
    far = Far()

    calls = far.ask(1, 2, 3, 4)
    await settled()
    assert far.requests == [[1]]
    far.answer(0)
    await far.asked(2)
    assert far.requests == [[1], [2, 3, 4]]
    far.answer(1)

    assert await asyncio.gather(*calls) == ["1", "2", "3", "4"]
    await far.calls.drained()


async def test_callers_that_ask_again_after_their_answer_join_those_that_wait() -> None:
    far = Far()

    async def twice(question: int) -> None:
        await far.calls.call(question)
        await far.calls.call(question + 10)

    callers = [asyncio.create_task(twice(one)) for one in (1, 2, 3)]
    for request in range(3):
        await far.asked(request + 1)
        far.answer(request)
    await asyncio.gather(*callers)

    assert far.requests == [[1], [2, 3, 11], [12, 13]]


async def test_a_request_is_bounded_by_count_and_size() -> None:
    far = Far(calls=3, size_bytes=10)

    calls = [*far.ask(0), *far.ask(1, 2, 3, 4), *far.ask(5, size=6), *far.ask(6, size=5), *far.ask(7, size=50)]
    for request in range(5):
        await far.asked(request + 1)
        far.answer(request)
    await asyncio.gather(*calls)

    assert far.requests == [[0], [1, 2, 3], [4, 5], [6], [7]]


async def test_a_request_that_takes_long_does_not_hold_up_the_next() -> None:
    far = Far(patience_s=0.01)

    slow, *quick = far.ask(1, 2, 3)
    await far.asked(2)
    assert far.requests == [[1], [2, 3]]
    far.answer(1)
    assert await asyncio.gather(*quick) == ["2", "3"]
    assert not slow.done()
    far.answer(0)
    assert await slow == "1"


async def test_each_caller_has_its_own_exception() -> None:
    far = Far()
    first, *others = far.ask(0, 1, 2, 3)
    await settled()
    far.answer(0)
    await far.asked(2)
    far.answers[1].set_result(["1", ValueError("two"), "3"])

    results = await asyncio.gather(first, *others, return_exceptions=True)

    assert [str(one) for one in results] == ["0", "1", "two", "3"]
    assert isinstance(results[2], ValueError)


class Failure(Exception):
    """An exception whose arguments are not those of its constructor."""

    def __init__(self, text: str, *, code: int) -> None:
        super().__init__(text, code)
        self.code = code


async def test_the_failure_of_a_request_is_everybodys_but_not_the_same_object() -> None:
    far = Far()
    _, *others = far.ask(0, 1, 2)
    await settled()
    far.answer(0)
    await far.asked(2)
    far.answers[1].set_exception(Failure("lost", code=7))

    one, other = await asyncio.gather(*others, return_exceptions=True)

    assert isinstance(one, Failure)
    assert isinstance(other, Failure)
    assert (one.args, one.code) == (other.args, other.code) == (("lost", 7), 7)
    assert one is not other


async def test_what_an_answer_leaves_out_is_asked_again_first() -> None:
    far = Far(calls=3)
    calls = far.ask(0, 1, 2, 3, 4)
    await settled()
    far.answer(0)
    await far.asked(2)
    far.answers[1].set_result(["1"])
    await far.asked(3)
    far.answer(2)

    assert await asyncio.gather(*calls) == ["0", "1", "2", "3", "4"]
    assert far.requests == [[0], [1, 2, 3], [2, 3, 4]]


async def test_a_request_without_any_answer_is_an_error_and_not_repeated() -> None:
    far = Far()
    _, *others = far.ask(0, 1, 2)
    await settled()
    far.answer(0)
    await far.asked(2)
    far.answers[1].set_result([])

    results = await asyncio.gather(*others, return_exceptions=True)

    assert [type(one) for one in results] == [RuntimeError] * 2
    assert len(far.requests) == 2


async def test_cancelling_a_caller_leaves_the_others_alone() -> None:
    far = Far()
    first, waiting, sent, last = far.ask(0, 1, 2, 3)
    await settled()
    waiting.cancel()
    far.answer(0)
    await far.asked(2)
    sent.cancel()
    await settled()
    far.answer(1)

    assert (await first, await last) == ("0", "3")
    assert far.requests == [[0], [2, 3]]
    assert waiting.cancelled()
    assert sent.cancelled()


async def test_a_request_whose_callers_are_all_cancelled_is_cancelled() -> None:
    far = Far()
    calls = far.ask(0, 1, 2)
    await settled()
    far.answer(0)
    await far.asked(2)
    for one in calls[1:]:
        one.cancel()
    await settled()

    assert far.answers[1].cancelled()
    await far.calls.drained()


async def test_a_single_call_that_is_cancelled_ends_its_request_and_lets_the_next_go() -> None:
    far = Far()
    single, other = far.ask(0, 1)
    await settled()
    single.cancel()
    await far.asked(2)

    assert far.answers[0].cancelled()
    far.answer(1)
    assert await other == "1"


ACTIONS = st.lists(
    st.one_of(
        st.tuples(st.just("ask"), st.integers(1, 6)),
        st.tuples(st.sampled_from(["cancel", "answer", "some", "fail", "wait"]), st.integers(0, 20)),
    ),
    max_size=40,
)


@given(actions=ACTIONS, most=st.integers(1, 5))
def test_whatever_happens_every_caller_gets_its_own_answer(actions: list[tuple[str, int]], most: int) -> None:
    asyncio.run(play(actions, most))


async def play(actions: list[tuple[str, int]], most: int) -> None:
    far = Far(calls=most)
    calls: list[asyncio.Task[str]] = []
    cancelled: set[int] = set()
    failed: set[int] = set()

    def open_request(number: int) -> int | None:
        still = [at for at, answer in enumerate(far.answers) if not answer.done()]
        return still[number % len(still)] if still else None

    for action, number in actions:
        if action == "ask":
            calls += far.ask(*range(len(calls), len(calls) + number))
        elif action == "cancel" and calls:
            if calls[number % len(calls)].cancel():
                cancelled.add(number % len(calls))
        elif action == "wait":
            await settled()
        elif (request := open_request(number)) is not None:
            questions = far.requests[request]
            if action == "fail":
                failed.update(questions)
                far.answers[request].set_exception(Failure("lost", code=1))
            else:
                count = 1 if action == "some" else len(questions)
                far.answers[request].set_result([str(one) for one in questions[:count]])
    while not all(one.done() for one in calls):
        await settled()
        if (request := open_request(0)) is not None:
            far.answer(request)
    await far.calls.drained()

    assert all(1 <= len(one) <= most for one in far.requests)
    for question, call in enumerate(calls):
        if call.cancelled():
            assert question in cancelled
        elif call.exception() is not None:
            assert question in failed
        else:
            assert call.result() == str(question)
