"""Another result backend gets nothing of a task that is encrypted only by its call or by its sender."""
# ruff: noqa: F811 - the fixtures are imported

from asyncio import to_thread

import pytest

from orbit.sdk import InvalidConfiguration
from tests.support.database.revealing import OLD_KEY
from tests.support.receiver.fixtures.celery_site import make_site  # noqa: F401 - a fixture

SECRET = "correct-horse-battery-staple"


@pytest.fixture
def site(make_site, monkeypatch, tmp_path):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", OLD_KEY)
    site = make_site(result_extended=True)
    site.app.conf.result_backend = f"file://{tmp_path}"
    return site


def stored(folder):
    return "".join(path.read_text() for path in folder.glob("celery-*"))


async def test_a_call_that_asks_for_encryption_fails_before_it_runs(site, tmp_path):
    result = await site.ended(site.echo.s(SECRET).set(encrypted=True) | site.echo.si(SECRET))
    assert SECRET not in await to_thread(stored, tmp_path)
    assert (type(result.parent.result), result.state, site.calls) == (InvalidConfiguration, "FAILURE", [])


@pytest.mark.long
@pytest.mark.parametrize("send", [lambda task: task.s(SECRET), lambda task: task.map([SECRET])])
async def test_a_task_that_inherits_encryption_fails_before_it_runs(site, tmp_path, send):
    await site.ended(site.task(lambda: send(site.echo).delay().id, encrypted=True, ignore_result=True).s())
    text = await to_thread(stored, tmp_path)
    assert (SECRET in text, "InvalidConfiguration" in text, site.calls) == (False, True, [])


@pytest.mark.long
async def test_the_ways_out(site, tmp_path):
    quiet = site.task(lambda value: site.calls.append(value) or value, ignore_result=True)
    await site.ended(quiet.s(SECRET).set(encrypted=True))
    await site.ended(site.echo.s("plain"))
    assert SECRET not in await to_thread(stored, tmp_path)
    site.app.conf.receiver_accept_plain_results = True
    await site.ended(site.echo.s("accepted").set(encrypted=True))
    assert site.calls == [SECRET, "plain", "accepted"]
