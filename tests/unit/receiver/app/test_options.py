"""`retry_on`, `queue_name` and the defaults of an app."""

import asyncio
import enum
import json
import subprocess
import sys
from dataclasses import dataclass
from datetime import timedelta

import pytest
from django.utils.functional import lazystr

from orbit.protocol.limits import Limits
from orbit.sdk import InvalidConfiguration, WorkerFailure
from orbit.sdk.runner.call import Call
from orbit.sdk.runner.outcome import judge
from orbit.sdk.runner.threads import Threads
from receiver import App
from receiver.outbox.request import build_row
from tests.support.checkout import ROOT
from tests.unit.receiver.app.test_types import CONTEXT, echo, request

Queue = enum.Enum("Queue", {"MAIL": "mail"})
Mixed = enum.Enum("Mixed", {"MAIL": "mail"}, type=str)
RETRIED, FAILED, UNKNOWN = ("FAILED", True), ("FAILED", False), ("UNKNOWN", False)


@dataclass(frozen=True)
class Frozen(Exception):
    """Not even its `__traceback__` can be set."""


def plain(error):
    def function():
        raise error

    return function


def awaited(error):
    async def function(payload, context):
        await asyncio.sleep(0)
        raise error

    return function


def decorated(error):
    return lambda payload: awaited(error)(payload, None)


async def report_of(function, **options):
    ended, threads = asyncio.Event(), Threads(1)
    handler = App().task("call", **options)(function).handler
    call = Call(handler, None, CONTEXT, threads=threads, limits=Limits(), ended=ended.set)
    await ended.wait()
    threads.close()
    return judge(call.outcome, None, asked=False)


@pytest.mark.parametrize("kind", [plain, awaited, decorated])
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ConnectionRefusedError(), RETRIED),
        (TimeoutError(), UNKNOWN),
        (Frozen(), UNKNOWN),
        (WorkerFailure("DECLINED"), FAILED),
        (ExceptionGroup("", [BrokenPipeError(), ExceptionGroup("", [KeyError()])]), RETRIED),
        (ExceptionGroup("", [KeyError(), TimeoutError()]), UNKNOWN),
        (ExceptionGroup("", [KeyError(), WorkerFailure("BUSY", retryable=True)]), RETRIED),
        (ExceptionGroup("", [KeyError(), WorkerFailure("DECLINED")]), FAILED),
    ],
)
async def test_only_the_exceptions_of_retry_on_are_certain_failures(kind, error, expected):
    report = await report_of(kind(error), retry_on=(ConnectionError, KeyError))
    assert (report.outcome, report.retryable) == expected


async def test_a_failure_keeps_its_own_word_even_if_all_exceptions_are_retried():
    report = await report_of(plain(WorkerFailure("DECLINED")), retry_on=Exception)
    assert (report.error_code, report.retryable) == ("DECLINED", False)


@pytest.mark.parametrize("kind", [plain, awaited])
@pytest.mark.parametrize("tracebacks", ["0", "1"])
async def test_it_has_the_cause_and_the_log_of_any_other_exception(kind, tracebacks, caplog, monkeypatch):
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", tracebacks)
    reports = [await report_of(kind(KeyError("pri" + "vate")), retry_on=one) for one in (KeyError, None)]
    declared, other = (json.loads(one.result) for one in reports)
    assert declared == {"exception": "KeyError", "line": other["line"]}
    first, second = ((one.name, one.levelno, one.getMessage(), bool(one.exc_text)) for one in caplog.records)
    assert first == second
    assert ("private" in caplog.text) == (tracebacks == "1")


@pytest.mark.parametrize("given", [KeyError, (KeyError,), [OSError, KeyError], {KeyError}])
async def test_retry_on_is_a_class_or_several(given):
    assert (await report_of(plain(KeyError()), retry_on=given)).retryable


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("retry_on", ["KeyError", KeyError(), True, [int], SystemExit, WorkerFailure, lambda error: True]),
        ("queue_name", ["", "mail,default", "a\nb", 7, ["mail"], b"mail"]),
    ],
)
def test_any_other_form_gets_its_cause(name, values):
    for value in values:
        with pytest.raises(InvalidConfiguration, match=f"^task echo: {name}: "):
            echo(int, **{name: value})
        with pytest.raises(InvalidConfiguration, match=f"^defaults: {name}: "):
            App(defaults={name: value})
    with pytest.raises(TypeError, match=rf"{name} .*@app\.task"):
        echo(int).statement(1, **{name: None})


@pytest.mark.parametrize("queue_name", ["mail", Queue.MAIL, Mixed.MAIL, lazystr("mail")])
@pytest.mark.parametrize(
    ("queues", "taken"),
    [
        (None, "abc"),
        ("mail", "a"),
        ("mail, default", "ab"),
        (Queue.MAIL, "a"),
        (lazystr("mail"), "a"),
        ([Mixed.MAIL, "slow,"], "ac"),
    ],
)
def test_a_process_takes_the_tasks_of_its_queues(queue_name, queues, taken):
    app = App()
    app.queues = queues
    app.task("a", queue_name=queue_name)(lambda: None)
    app.task("b", queue_name=None)(lambda: None)
    app.task("c", queue_name="slow")(lambda: None)
    assert "".join(one.handler for one in app.taken()) == taken


@pytest.mark.parametrize("queues", ["", " , ", [], 7, [None], "Default"])
async def test_queues_that_select_nothing_are_refused(queues):
    app = App()
    app.task("a")(lambda: None)
    with pytest.raises(InvalidConfiguration, match=r"^queues: "):  # noqa: PT012 - some only at the start
        app.queues = queues
        await app.run(None)


def test_a_definition_replaces_the_defaults_of_its_app_and_a_call_replaces_both():
    app = App(defaults={"max_attempts": 3, "priority": 1, "timeout_s": None, "queue_name": "mail", "retry_on": OSError})
    task = app.task("a", priority=2, retry_delay_s=timedelta(seconds=5), every_s=60)(lambda: None)
    sent = request(task, max_attempts=4)
    assert (sent.retry.max_attempts, sent.priority, sent.task_timeout_ms) == (4, 2, 30 * 86_400_000)
    assert task.queue_name == "mail"
    assert task.schedule == {"name": "a", "handler": "a", "payload": None, "every_s": 60} | {
        "max_attempts": 3,
        "priority": 2,
        "timeout_s": None,
        "retry_delay_s": timedelta(seconds=5),
    }


@pytest.mark.parametrize(
    ("defaults", "said"),
    [("max_attempts=3", "dict"), ({"cron": "@daily"}, "cron"), ({1: 2}, "only"), ({"timeout_s": "1h"}, "seconds")],
)
def test_wrong_defaults_get_their_cause(defaults, said):
    with pytest.raises(InvalidConfiguration, match=f"^defaults: .*{said}"):
        App(defaults=defaults)


@pytest.mark.medium
def test_with_django_the_defaults_are_a_setting_that_becomes_no_variable():
    program = """if True:
        import django, pymysql
        from django.conf import settings
        pymysql.install_as_MySQLdb()
        database = {"ENGINE": "django.db.backends.mysql", "NAME": "shop"}
        defaults = {"queue_name": "mail"}
        settings.configure(
            INSTALLED_APPS=["receiver.django"], DATABASES={"default": database}, RECEIVER_TASK_DEFAULTS=defaults
        )
        django.setup()
        from receiver.django import app, config
        print(app.task("a")(lambda: None).queue_name, *config.from_running_django({}))
    """
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.stdout.split() == ["mail", "ORBIT_RECEIVER_DSN"], done.stderr


@pytest.mark.parametrize(
    ("options", "name", "digest"),
    [
        ({}, "request_sha256", "e37d62651243bef7"),
        ({"max_attempts": 100}, "request_sha256", "a7e0ed9a72d8018f"),
        ({"attempt_timeout_s": 7_200}, "earlier_sha256", "888b40187cd35b86"),
    ],
)
def test_the_digests_are_those_of_release_0_4_0(options, name, digest):
    assert build_row("a", 1, "k", options)[name].startswith(digest)
