"""The option `concurrency_key`: with which key a task runs, by whichever way it was sent."""

import signal
from asyncio import to_thread
from enum import Enum, IntEnum, IntFlag, StrEnum
from functools import wraps
from secrets import token_urlsafe
from uuid import UUID

import pytest
from celery import chord, group
from celery.exceptions import Reject
from sqlalchemy.orm import sessionmaker

from orbit.mysql.dsn import DSN
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.runner.current import ATTEMPT
from receiver import once
from receiver.celery.messages import concurrency
from tests.support.processes.waiting import until
from tests.support.receiver.celery_apps import concurrency_key_jobs
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess

# ruff: noqa: F811 - fixtures


def held_key():
    return ATTEMPT.get().context.concurrency_key


def noting_task(site, **options):
    """Return a task that notes the key that it runs with, and returns its first argument."""

    def work(self, account=1, cents=0):
        assert not self.request.delivery_info or not self.request.delivery_info["redelivered"]
        site.calls.append(held_key())
        return account

    return site.task(work, bind=True, **{"concurrency_key": lambda account: f"account-{account}"} | options)


async def send_by_name(site, task, *args, **options):
    """Send a task as a program does that has not imported it."""
    del site.app.tasks[task.name]
    result = await to_thread(site.app.send_task, task.name, args, **options)
    site.app.tasks[task.name] = task
    return result


async def test_retries_steps_and_tasks_sent_by_name_run_with_their_keys(site):
    def flaky(self):
        site.calls.append(held_key())
        if not self.request.retries:
            raise self.retry(countdown=0)
        return 7

    keyed = noting_task(site)
    first = site.task(flaky, bind=True, concurrency_key="of-task").s().set(concurrency_key="of-call")
    assert await site.value(first | keyed.s() | noting_task(site, concurrency_key=None).s()) == 7
    await send_by_name(site, keyed, 8, link=keyed.s())
    await site.run()
    assert site.calls == ["of-call", "of-call", "account-7", None, "account-8", "account-8"]


@pytest.mark.parametrize(
    ("of_task", "of_call"),
    [
        ({"concurrency_key": lambda account: ("secret", account)}, None),
        ({"concurrency_key": ("secret", 7)}, None),
        ({}, ("secret", 7)),
        ({"concurrency_key": lambda args, kwargs: f"lock-{args[0]}"}, None),
    ],
)
async def test_an_option_that_gives_no_key_is_refused(site, of_task, of_call):
    task = noting_task(site, **of_task)
    for canvas in (task.s(7), task.map([7])):
        with pytest.raises(InvalidRequest, match=f"{task.name}.*rename the option") as raised:
            await to_thread(canvas.set(concurrency_key=of_call).apply_async)
        assert "secret" not in str(raised.value)
    assert await site.run() == []


async def test_a_string_that_names_a_parameter_is_one_key_with_a_warning(site, caplog):
    task = noting_task(site, concurrency_key="account")
    assert await site.value(task.s(7) | task.s()) == 7
    assert site.calls == ["account", "account"]
    assert [task.name in message for message in caplog.messages if "concurrency_key" in message] == [True]


async def test_only_a_call_shows_whether_some_functions_get_their_arguments(site):
    def in_region(account, region):
        return f"{account}-{region}"

    await site.ended(noting_task(site, concurrency_key=wraps(in_region)(lambda account: in_region(account, "eu"))).s(7))
    await site.ended(site.task(lambda **_: site.calls.append(held_key()), concurrency_key=lambda user: user).s(user=7))
    assert site.calls == ["7-eu", "7"]
    with pytest.raises(InvalidRequest, match="other arguments"):
        await site.ended(site.task(lambda **_: None, concurrency_key=lambda args, kwargs: args[0]).s(account=7))


@pytest.mark.long
async def test_a_refused_option_fails_a_step_and_a_task_that_was_sent_by_name(site):
    by_name = await send_by_name(site, noting_task(site, concurrency_key=("account", 7)), 7)
    step = await site.ended(site.echo.s(1) | noting_task(site).s().set(concurrency_key=("account", 7)))
    assert ([await site.state(result.id) for result in (by_name, step)], site.calls) == (["FAILURE"] * 2, [1])


@pytest.mark.long
async def test_a_call_that_was_queued_with_an_ignored_option_still_runs_and_retries(site, monkeypatch):
    def flaky(self):
        site.calls.append(held_key())
        if not self.request.retries:
            raise self.retry(countdown=0)

    with monkeypatch.context() as patch:
        patch.setattr(concurrency, "key_from_call_option", lambda *_: None)  # as 0.13.0 sends it
        patch.setattr(concurrency, "with_inherited_option", lambda _, message: message)
        await to_thread(site.task(flaky, bind=True).apply_async, concurrency_key=("account", 7))
    await site.run()
    assert site.calls == [None, None]


async def test_a_subclass_has_the_key_of_its_value_also_in_a_retry(site):
    class Account(int):
        def __str__(self):
            return "an account"

    class Order(UUID):
        def __str__(self):
            return self.hex

    def flaky(self):
        site.calls.append(held_key())
        if not self.request.retries:
            raise self.retry(countdown=0)

    kinds = [Enum("Level", {"HIGH": 3}, type=int), IntEnum("Level", {"HIGH": 3}), IntFlag("Level", {"HIGH": 3})]
    kinds += [Enum("Level", {"HIGH": "3"}, type=str), StrEnum("Level", {"HIGH": "3"})]
    task = site.task(flaky, bind=True)
    await site.ended(group(task.s().set(concurrency_key=key) for key in [*(kind.HIGH for kind in kinds), Account(3)]))
    await site.ended(site.task(flaky, bind=True, concurrency_key=lambda: kinds[0].HIGH).s())
    assert site.calls == ["3"] * 14

    site.calls.clear()
    await site.ended(task.s().set(concurrency_key=Order(int=3)))
    assert site.calls == [str(UUID(int=3))] * 2


@pytest.mark.long
async def test_each_kind_of_canvas_has_its_keys(site):
    task = noting_task(site, autoretry_for=(OSError,))
    replaced = site.task(lambda self: self.replace(task.s(5)), bind=True)
    errback = site.task(lambda request, error, traceback: site.calls.append(held_key()), concurrency_key="errback")
    for canvas, keys in [
        (group(task.s(), task.s(cents=5, account=2)), ["account-1", "account-2"]),
        (group(task.s(1), task.s(2)).set(concurrency_key=0), ["0", "0"]),
        (chord([task.s(3)], task.s()), ["account-3", "account-[3]"]),
        (chord([task.s(3)], task.s().set(concurrency_key="sum")), ["account-3", "sum"]),
        ((task.s(3) | task.s()).set(concurrency_key="first"), ["account-3", "first"]),
        (replaced.s().set(concurrency_key="replaced"), ["account-5"]),
        (task.map([4, 4]), ["account-4", "account-4"]),
        (task.chunks([(1, 0), (2, 0)], 1), ["account-1", "account-2"]),
        (task.s(6, "large" * 100_000), ["account-6"]),
        (site.task(lambda: 1 / 0).s().on_error(errback.s()), ["errback"]),
    ]:
        site.calls.clear()
        await site.ended(canvas)
        assert sorted(site.calls) == keys


@pytest.mark.long
async def test_a_requeue_and_an_automatic_retry_keep_the_key_and_new_arguments_change_it(site):
    def work(self, account):
        site.calls.append(held_key())
        if len(site.calls) == 1:
            raise Reject(requeue=True)
        if len(site.calls) == 2:
            raise OSError
        if len(site.calls) == 3:
            raise self.retry(args=(2,), headers={})

    options = {"acks_late": True, "autoretry_for": (OSError,), "default_retry_delay": 0}
    task = site.task(work, bind=True, concurrency_key=lambda account: account, **options)
    for of_call, keys in [(None, ["1", "1", "1", "2"]), ("call", ["call"] * 4)]:
        site.calls.clear()
        await site.ended(task.s(1).set(concurrency_key=of_call))
        assert site.calls == keys


@pytest.mark.long
async def test_a_task_that_cannot_have_its_key_never_runs(site):
    broken = noting_task(site, concurrency_key=lambda account: account["id"])
    for canvas, reason in [
        (broken.s(1), "function raised TypeError"),
        (broken.map([{"id": 1}, {"id": 2}]), "use a group"),
    ]:
        with pytest.raises(InvalidRequest, match=reason):
            await to_thread(canvas.apply_async)

    by_name = await send_by_name(site, broken)
    step = await site.ended(site.echo.s("before") | broken.s().on_error(site.echo.si("errback")))
    assert [await site.state(result.id) for result in (step.parent, step, by_name)] == ["SUCCESS", "FAILURE", "FAILURE"]
    assert site.calls == ["before", "errback"]


@pytest.mark.long
async def test_the_function_gets_the_callers_arguments_despite_a_session_and_encryption(site, monkeypatch):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", token_urlsafe(32) + "=")

    @once(session=sessionmaker(engine_of(DSN.parse(site.shop.dsn))))
    def work(self, session, account, region="eu"):
        site.calls.append(held_key())

    for function in (lambda region, account: f"{account}-{region}", lambda self, *args: "{}-{}".format(*args)):
        task = site.task(work, bind=True, autoretry_for=(OSError,), encrypted=True, concurrency_key=function)
        await send_by_name(site, task, 7, encrypted=True)
        await site.ended(task.s(account=7))
    assert site.calls == ["7-eu"] * 4


@pytest.mark.long
async def test_any_text_is_a_key_and_none_is_no_key(site):
    task = noting_task(site, concurrency_key=lambda account: account)
    texts = ["a@example.com", "é", "è", "a b", "a_b", "", "x" * 200, "x" * 201]
    await site.ended(group(task.s(text) for text in [*texts, *texts, None]))
    assert len(set(site.calls) - {None}) == len(texts)
    assert (site.calls.count(None), site.calls.count("a@example.com")) == (1, 2)


@pytest.mark.long
async def test_a_run_of_django_celery_beat_has_the_key_of_its_entry_or_header(site):
    task = noting_task(site)
    site.app.conf.beat_schedule = {"nightly": {"task": task.name, "options": {"concurrency_key": "entry"}}}
    await site.ended(task.s().set(headers={"periodic_task_name": "nightly"}))
    await site.ended(task.s().set(headers={"periodic_task_name": "in the table", "concurrency_key": "header"}))
    assert site.calls == ["entry", "header"]


@pytest.mark.long
async def test_tasks_wait_for_their_key_until_its_holder_is_killed(embedded, monkeypatch, tmp_path):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    options = {"app": f"{concurrency_key_jobs.__name__}:app", "CELERY_KEYED": str(tmp_path), "ORBIT_LEASE": "10s"}
    journal, names = tmp_path / "journal", ["first", "second", "third", "fourth"]
    journal.touch()

    async def command(*words):
        async with ReceiverProcess(*words, variables=embedded.variables) as process:
            return await process.ended()

    async with embedded.working(**options) as holder:
        await to_thread(concurrency_key_jobs.work.delay, 7, "holder", hangs=True)
        await until(lambda: "holder" in journal.read_text())
        async with embedded.working(**options):
            for name in names:
                await to_thread(concurrency_key_jobs.work.delay, 7, name)
            await to_thread(concurrency_key_jobs.work.delay, 8, "other")
            await until(lambda: "other" in journal.read_text())
            code, status = await command("status")
            assert (code, "Everything works" in status) == (0, True), status
            assert (
                "its turn with the concurrency key account-7"
                in (await command("tasks", "--state", "waiting", "--json"))[1]
            )
            assert "holds the concurrency key account-7" in (await command("tasks", "--state", "running", "--json"))[1]
            assert journal.read_text().split() == ["holder", "other"]

            holder.send(signal.SIGKILL)
            await until(lambda: set(names) <= set(journal.read_text().split()))
    assert "overlap" not in journal.read_text()
