"""Logs: one JSON line a record, and nothing secret in it whoever writes it."""

from __future__ import annotations

import io
import json
import logging
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest
import structlog

from orbit.runtime.logs import configure_logging, get_logger
from orbit.runtime.task_logs import TEXT_MAX, about_task
from tests.support.logs import forget_logging

pytestmark = pytest.mark.lowest


@pytest.fixture(autouse=True)
def restored_logging() -> Iterator[None]:
    """Give the process back the logging that pytest had set up."""
    level = logging.root.level
    yield
    forget_logging()
    logging.root.setLevel(level)


def written(stream: io.StringIO) -> list[dict[str, Any]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def test_a_record_is_one_json_object_with_its_facts() -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    get_logger("receiver.consume.run").info("event applied", event_id="ab", task_version=3, duplicate=False)
    (record,) = written(stream)
    assert list(record)[:4] == ["timestamp", "level", "logger", "message"]
    assert record.pop("timestamp").endswith("Z")
    assert record == {
        "message": "event applied",
        "level": "info",
        "logger": "receiver.consume.run",
        "event_id": "ab",
        "task_version": 3,
        "duplicate": False,
    }


def test_a_terminal_gets_plain_lines_without_colour() -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    stream = Terminal()
    configure_logging(stream=stream)
    get_logger("x").warning("paused", reason="outage")
    assert "paused" in stream.getvalue()
    assert "reason=outage" in stream.getvalue()
    assert "\x1b" not in stream.getvalue()


@pytest.mark.parametrize(
    "name", ["token", "orbit_token", "password", "secret", "lease_secret", "result", "payload", "dsn"]
)
def test_members_that_hold_a_credential_or_a_body_are_dropped(name: str) -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    get_logger("x").info("said", **{name: "hidden-value"})
    assert "hidden-value" not in stream.getvalue()
    assert len(written(stream)) == 1


@pytest.mark.parametrize(
    "value", [b"hidden-value", {"a": "hidden-value"}, ["hidden-value"], ValueError("hidden-value")]
)
def test_values_that_are_not_scalar_appear_as_their_type(value: object) -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    get_logger("x").info("said", thing=value)
    assert "hidden-value" not in stream.getvalue()
    assert written(stream)[0]["thing"] == f"<{type(value).__name__}>"


def test_an_object_given_as_the_message_appears_as_its_type() -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    get_logger("x").info({"result": "hidden-value"})  # type: ignore[arg-type]  # the mistake this is about
    assert written(stream)[0]["message"] == "<dict>"


def test_an_exception_is_logged_as_classes_and_positions_without_texts() -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    try:
        try:
            raise KeyError("hidden-value")
        except KeyError as error:
            raise ValueError("hidden-value") from error
    except ValueError:
        get_logger("x").exception("failed")
    assert "hidden-value" not in stream.getvalue()
    (record,) = written(stream)
    assert record["error"] == "ValueError <- KeyError"
    assert record["at"].startswith("test_logs.py:")
    assert record["at"].endswith(":test_an_exception_is_logged_as_classes_and_positions_without_texts")


def test_a_library_record_takes_the_same_way(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging.root, "handlers", [])  # those of pytest would count as the application's
    stream = io.StringIO()
    configure_logging(stream=stream)
    try:
        raise ValueError("hidden-value")
    except ValueError:
        logging.getLogger("asyncio").exception("Task exception was never retrieved\nfuture: hidden-value")
    logging.getLogger("some.library").info("took %d ms", 3)
    assert "hidden-value" not in stream.getvalue()
    first, second = written(stream)
    assert (first["message"], first["error"]) == ("Task exception was never retrieved", "ValueError")
    assert (second["message"], second["logger"]) == ("took 3 ms", "some.library")


def test_levels_below_the_chosen_one_and_request_lines_of_libraries_are_left_out() -> None:
    stream = io.StringIO()
    configure_logging("INFO", stream=stream)
    get_logger("x").debug("detail")
    logging.getLogger("httpx").info("HTTP Request: GET http://127.0.0.1/")
    assert stream.getvalue() == ""


@pytest.mark.parametrize("tracebacks", ["0", "1"])
def test_a_program_with_a_receiver_gets_the_exception_only_on_request(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tracebacks: str
) -> None:
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", tracebacks)
    error = ValueError("hidden-value")
    get_logger("receiver.x").error("failed", exc_info=error)
    (record,) = caplog.records
    assert record.exc_info == ((ValueError, error, None) if tracebacks == "1" else None)
    assert ("hidden-value" in caplog.text) == (tracebacks == "1")


def test_the_applications_handler_on_stdout_keeps_our_warnings_out_of_the_data(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    with open(1, "w", closefd=False) as stdout:
        monkeypatch.setattr(logging.root, "handlers", [logging.StreamHandler(stdout)])
        configure_logging(stream=io.StringIO())
        get_logger("receiver.x").warning("ours")
        logging.getLogger("shop").warning("theirs")
    assert capfd.readouterr().out == "theirs\n"


@pytest.mark.parametrize("as_json", [True, False])
@pytest.mark.parametrize("logger_of", [logging.getLogger, structlog.get_logger])
def test_a_tasks_record_is_whole_named_bounded_and_escaped(monkeypatch, logger_of, as_json) -> None:
    monkeypatch.setattr(logging.root, "handlers", [])
    stream = io.StringIO()
    configure_logging(stream=stream, as_json=as_json)
    with about_task("task-7", "shop.report", {}):
        logger_of("shop").error("rows:\nseventeen\x1b\x9b\u202e\r\ud800", exc_info=ValueError("x" * 10**6 + "the end"))
    text = stream.getvalue()
    assert all(part in text for part in ("seventeen", "the end", "task-7", "shop.report"))
    assert len(text) < TEXT_MAX + 1000
    assert text.replace("\n", "").isprintable()
    assert all(line.startswith(" ") for line in text.splitlines()[1:])


def test_our_own_record_in_a_task_names_it_and_hides_the_exceptions_text() -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    with about_task("task-7", "shop.report", {"id": "c1"}):
        logging.getLogger("orbit.sdk").error("failed", exc_info=ValueError("hidden-value"))
    logging.getLogger("orbit.sdk").error("later")
    assert "hidden-value" not in stream.getvalue()
    assert [one.get("id") for one in written(stream)] == ["c1", None]


def test_only_the_applications_console_gets_the_tasks_name(monkeypatch, capfd) -> None:
    other = io.StringIO()
    with open(1, "w", closefd=False) as stdout:
        monkeypatch.setattr(logging.root, "handlers", [logging.StreamHandler(stdout), logging.StreamHandler(other)])
        configure_logging(stream=io.StringIO())
        with about_task("task-7", "shop.report", {}):
            logging.getLogger("shop").warning("rows:\n%d%%\x1b", 17)
    assert capfd.readouterr().out == "shop.report[task-7]: rows:\n    17%\\x1b\n"
    assert other.getvalue() == "rows:\n17%\x1b\n"


def test_a_huge_exception_is_cut_before_it_is_formatted() -> None:
    stream, text = io.StringIO(), "first\n" + "x\n" * 1_000_000 + "last"
    configure_logging(stream=stream)
    group = ExceptionGroup("several", [ValueError(text)])
    logging.root.handlers = logging.root.handlers[:1]  # pytest's own would format it whole
    tracemalloc.start()
    try:
        logging.getLogger("shop").error("failed", exc_info=group)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    (record,) = written(stream)
    assert peak_bytes < 2 * len(text)
    assert len(record["traceback"]) <= TEXT_MAX
    assert "first\n" in record["traceback"]
    assert "last" in record["traceback"]


def test_a_traceback_has_the_frames_that_were_passed() -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    logging.root.handlers = logging.root.handlers[:1]
    with pytest.raises(ZeroDivisionError) as raised:
        divmod(1, 0)
    logging.getLogger("shop").error("failed", exc_info=(ValueError, ValueError("a copy"), raised.tb))
    assert "divmod(1, 0)" in written(stream)[0]["traceback"]
