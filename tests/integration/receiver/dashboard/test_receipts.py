"""The page of a task with steps of `once`."""

import signal
from collections import Counter
from secrets import token_urlsafe

import pytest

from receiver.tracking import history
from receiver.tracking.state import DisplayState
from receiver.tracking.summary import read_summary
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.receipt_jobs import endless, endless_in_app, gains_key, load, reject, working
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture

NAMES = ("plain", "secret", "large", "app")


@pytest.mark.long
async def test_the_steps_of_all_runs_are_counted_and_a_deploy_is_no_failure(desk, monkeypatch):
    desk.variables["RECEIVER_ENCRYPTION_KEYS"] = key = token_urlsafe(32) + "="
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", key)
    secret, large = endless.s("secret").set(encrypted=True), endless.s("large", "x" * 400_000)
    await desk.send(plain=endless.s("plain"), secret=secret, large=large)
    await desk.commit(endless_in_app.statement("app", key="app"))
    async with working(desk) as worker:
        await eventually(desk.notes, lambda notes: all(notes.count(name) > 2 for name in NAMES))
        assert "Steps committed" in (await desk.open("task?id=plain")).text
        worker.send(signal.SIGTERM)
        assert (await worker.ended())[0] == 0
    steps = Counter(await desk.notes())

    async def assert_pages():
        for name in NAMES:
            page = await desk.open(f"task?id={name}")
            assert f"Steps committed {steps[name]} " in page.text, name
            assert "Paused between two steps" in page.text, name
            assert [word for word in ("Failed", "exception", "urgent") if word in page.html] == [], name

    await assert_pages()
    # The app's task has used an attempt, so it is scheduled until the delay before its next one is over.
    await desk.until(app="waiting")
    assert sorted(await desk.listed(state=DisplayState.WAITING)) == sorted(NAMES)
    async with desk.reading() as reader:
        assert sum(queue.waiting for queue in (await read_summary(reader)).queues) == len(NAMES)
    desk.broken.unlink()
    async with working(desk):
        await desk.until(**dict.fromkeys(NAMES, "succeeded"))
        await assert_pages()
        assert (await desk.open("./")).title == "Everything works"

        desk.broken.touch()
        await desk.send(rejected=reject.s())
        await desk.until(rejected="succeeded")
        assert "Asked to be requeued" in (await desk.open("task?id=rejected")).text

    monkeypatch.setattr(history, "MAX_RECEIPTS_COUNTED", 2)
    assert "Steps committed 2+" in (await desk.open("task?id=app")).text


@pytest.mark.long
async def test_a_review_says_what_becomes_of_the_steps(desk):
    await desk.send(crashed=load.s("crashed", then="crash"), stopped=gains_key.s("stopped"))
    async with working(desk):
        await desk.until(crashed="needs_review", stopped="needs_review")
    stopped = (await desk.open("task?id=stopped")).text
    assert [text in stopped for text in ("earlier code", "stops here again", "retry skips")] == [True, True, False]
    assert "A retry skips the steps" in (await desk.open("task?id=crashed")).text
