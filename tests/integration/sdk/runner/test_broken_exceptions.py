"""Exceptions whose own code fails. There is one report whatever they do, and their text appears nowhere."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, Never

import pytest

from orbit.protocol.http.tasks import TaskState
from orbit.sdk import InvalidConfiguration, Unavailable, WorkerFailure
from orbit.sdk.testing import FakePlatform
from tests.support.sdk.runners import at_work, ended, quick

SECRET: Final = "the payload is 4711"


class NoInit(WorkerFailure):
    def __init__(self, reason: str) -> None:  # does not call super().__init__()
        self.reason = reason


class IllegalCode(WorkerFailure):
    def __init__(self, reason: str) -> None:
        super().__init__("BUSY")
        self.code = reason


class CodeRaises(WorkerFailure):
    def __init__(self, reason: str) -> None:
        self.reason = reason

    @property
    def code(self) -> str:  # type: ignore[override]  # the point
        raise SystemExit(self.reason)


class TruthRaises(WorkerFailure):
    def __init__(self, reason: str) -> None:
        super().__init__("BUSY")
        self.retryable = Untrue(reason)  # type: ignore[assignment]  # the point


class Untrue:
    def __init__(self, reason: str) -> None:
        self.reason = reason

    def __bool__(self) -> bool:
        raise KeyboardInterrupt(self.reason)


class TextRaises(Exception):
    def __str__(self) -> Never:
        raise ValueError(self.args)

    __repr__ = __str__


class Liar(Exception):
    """Every attribute raises, also those that Python itself reads."""

    def __getattribute__(self, name: str) -> Never:
        raise RuntimeError(SECRET)


class Nameless(type):
    def __getattribute__(cls, name: str) -> Any:
        if name.endswith("name__"):
            raise RuntimeError(SECRET)
        return super().__getattribute__(name)


class NamelessError(Exception, metaclass=Nameless):
    pass


KINDS: Final[dict[str, type[Exception]]] = {
    "NoInit": NoInit,
    "IllegalCode": IllegalCode,
    "CodeRaises": CodeRaises,
    "TruthRaises": TruthRaises,
    "TextRaises": TextRaises,
    "Liar": Liar,
    "NamelessError": NamelessError,
}


def raise_in_thread(payload: str) -> None:
    raise KINDS[payload](SECRET)


async def raise_in_loop(payload: str) -> None:
    raise_in_thread(payload)


@contextmanager
def nothing_unhandled(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Check that no exception ends a thread."""
    unhandled: list[Any] = []
    monkeypatch.setattr(threading, "excepthook", unhandled.append)
    yield
    assert unhandled == []


@pytest.mark.parametrize("handler", [raise_in_thread, raise_in_loop])
async def test_whatever_an_exception_does_it_is_reported_once_and_the_runner_goes_on(
    handler: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    runner = quick(concurrency=1)
    runner.handler("h", version="v1", payload_version="v1")(handler)
    runner.handler("after", version="v1", payload_version="v1")(lambda payload: payload)
    with nothing_unhandled(monkeypatch):
        async with at_work(runner) as platform:
            for name in KINDS:
                await one_report(platform, name)
                assert await ended(platform, platform.submit("after", 1)) == [TaskState.SUCCEEDED]
            assert runner.healthy
    assert len(runner_lines := [line for line in caplog.messages if "raised" in line]) == len(KINDS), runner_lines
    captured = capfd.readouterr()
    assert SECRET not in caplog.text + captured.out + captured.err


async def one_report(platform: FakePlatform, name: str) -> None:
    task_id = platform.submit("h", name)
    assert await ended(platform, task_id) == [TaskState.NEEDS_REVIEW], name
    (report,) = platform.tasks[task_id].attempts[0].reports
    assert (report.outcome, report.error_code) == ("UNKNOWN", "HANDLER_RAISED"), name
    assert f'"exception":"{name}"' in str(report.result)
    assert SECRET not in str(report.result)


async def test_a_failure_class_may_set_its_code_on_the_class() -> None:
    class Busy(WorkerFailure):
        code = "BUSY"

        def __init__(self) -> None: ...

    def handler(payload: Any) -> None:
        raise Busy

    runner = quick()
    runner.handler("h", version="v1", payload_version="v1")(handler)
    async with at_work(runner) as platform:
        task_id = platform.submit("h")
        assert await ended(platform) == [TaskState.FAILED]
        (report,) = platform.tasks[task_id].attempts[0].reports
        assert (report.outcome, report.error_code, report.retryable) == ("FAILED", "BUSY", False)


def test_an_unavailable_without_init_counts_as_started() -> None:
    class DatabaseDown(Unavailable):
        def __init__(self) -> None: ...

    assert DatabaseDown().started


async def test_with_the_setting_the_log_has_tracebacks_and_the_reports_still_do_not(monkeypatch, caplog):
    runner = quick()
    runner.handler("h", version="v1", payload_version="v1")(raise_in_thread)
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "maybe")
    with pytest.raises(InvalidConfiguration, match="ORBIT_LOG_TRACEBACKS"):
        await runner.run(None)
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "1")
    async with at_work(runner) as platform:
        for name in KINDS:
            await one_report(platform, name)
    assert caplog.text.count("in raise_in_thread") == len(KINDS)
    assert SECRET in caplog.text
