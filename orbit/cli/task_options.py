"""The options that describe a task, for submissions and schedules."""

from __future__ import annotations

import unicodedata
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, Final

import click
import msgspec

from orbit.cli.documents import given
from orbit.cli.run import say
from orbit.protocol.http.tasks import DAY_MS, DELAY_MS_MAX, EXECUTION_MS_MIN, Labels
from orbit.protocol.json import strict
from orbit.sdk import RecoverySafety, SubmitTask
from orbit.sdk.submission import default_timeout_ms, earlier_form
from orbit.terminal.durations import Duration, in_words, milliseconds
from orbit.terminal.options import F, option_group


def _duration(least_ms: int, most_ms: int = DAY_MS) -> Duration:
    return Duration(timedelta(milliseconds=least_ms), timedelta(milliseconds=most_ms))


class _Timeout(Duration):
    """The time of a task, or `none` for the longest."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> timedelta:
        return self._longest if str(value).strip().lower() == "none" else super().convert(value, param, ctx)


_LABEL: Final = (
    "a name has 1 to 64 ASCII letters, digits, dots, underscores or hyphens, and begins with a letter or digit;"
    " a value has at most 128 characters of any language, as in shop=北京"
)
_RETRY: Final = ("max_attempts", "initial_delay_ms", "max_delay_ms", "attempt_timeout_ms")
# The option, its member of a task, type, default and help.
_OPTIONS: Final = (
    ("--handler-version", "handler_version", str, "v1", "The version of the task type."),
    ("--payload-version", "payload_version", str, "v1", "The version of the payload's format."),
    ("--payload", "payload", str, None, "The payload as JSON."),
    ("--payload-file", "payload_file", click.File("rb"), None, "A file with the payload; - is stdin."),
    (
        *("--idempotent/--no-idempotent", "idempotent", bool, None),
        "It is safe to run the task twice, so retry an unknown effect, up to --max-attempts.",
    ),
    ("--max-attempts", "max_attempts", click.IntRange(1, 100), 1, "Maximum number of attempts."),
    ("--retry-delay", "initial_delay_ms", _duration(1), "1s", "The wait before the second attempt; later ones grow."),
    ("--max-retry-delay", "max_delay_ms", _duration(1), "1m", "The longest wait between two attempts."),
    ("--attempt-timeout", "attempt_timeout_ms", _duration(EXECUTION_MS_MIN), "5m", "Maximum time for each attempt."),
    (
        *("--timeout", "task_timeout_ms", _Timeout(timedelta(milliseconds=EXECUTION_MS_MIN), timedelta(days=30)), None),
        "Maximum time for the whole task, from when it may start: initially 1h or --attempt-timeout. `none` is 30d.",
    ),
    ("--priority", "priority", click.IntRange(0, 9), 0, "Tasks with a higher number start first."),
    ("--concurrency-key", "concurrency_key", str, None, "Only one task with this key runs at a time in the queue."),
    ("--delay", "delay_ms", _duration(0, DELAY_MS_MAX), None, "Start the task this long after its submission."),
)


def task_options(*, defaults: bool = True) -> Callable[[F], F]:
    """Add the options to a command. It passes their values to `task_members`."""
    options = (
        click.option(option, member, type=kind, default=default if defaults else None, show_default=True, help=text)
        for option, member, kind, default, text in _OPTIONS
    )
    label = click.option(
        "--label",
        "labels",
        multiple=True,
        callback=_labels,
        metavar="NAME=VALUE",
        help="A label for the task and its events; at most 8.",
    )
    return option_group(*options, label)


def task_members(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the members of a task for the options that have a value. Ends the command with 2 for a wrong payload."""
    values = dict(options)
    values["payload"] = given(values["payload"], values.pop("payload_file"), "payload")
    if (idempotent := values.pop("idempotent")) is not None:
        values["recovery_safety"] = (RecoverySafety.IDEMPOTENT if idempotent else RecoverySafety.RECONCILE_ONLY).value
    members: dict[str, Any] = {
        name: milliseconds(value) if isinstance(value, timedelta) else value
        for name, value in values.items()
        if value is not None
    }
    if retry := {name: members.pop(name) for name in _RETRY if name in members}:
        members["retry"] = retry
    return members


def with_timeout(task: SubmitTask, members: Mapping[str, Any]) -> tuple[SubmitTask, SubmitTask | None]:
    """Return the two tasks for `send_either`. Without --timeout in its `members`, a task has room for one attempt."""
    if "task_timeout_ms" in members:
        return task, None
    task = msgspec.structs.replace(task, task_timeout_ms=default_timeout_ms(task.retry.attempt_timeout_ms))
    return task, earlier_form(task)


def warn_of_short_timeout(members: Mapping[str, Any], timeout_ms: int) -> None:
    """Say so if --attempt-timeout is cut short by `timeout_ms`, which the tasks have without --timeout."""
    if "task_timeout_ms" not in members and members.get("retry", {}).get("attempt_timeout_ms", 0) > timeout_ms:
        timeout = in_words(timedelta(milliseconds=timeout_ms))
        say(f"warning: the task's own timeout of {timeout} ends an attempt before --attempt-timeout; add --timeout")


def _labels(_: click.Context, __: click.Parameter, values: tuple[str, ...]) -> dict[str, strict.Value] | None:
    labels: dict[str, strict.Value] = {}
    for label in values:
        name, equals, value = label.partition("=")
        if not equals or name in labels:
            raise click.BadParameter(f"{label!r} must be NAME=VALUE with an ASCII =, and each name can be given once")
        if hidden := next(filter(_is_hidden, label), None):
            raise click.BadParameter(f"{label!r} has the invisible character U+{ord(hidden):04X}; remove it")
        try:
            labels |= msgspec.convert({name: value}, Labels)
        except msgspec.ValidationError:
            raise click.BadParameter(f"{label!r}: {_LABEL}") from None
    return labels or None


def _is_hidden(sign: str) -> bool:
    """Whether a character is only in a label by mistake. Spaces of any width, joiners and new emoji are ordinary."""
    joins = sign in "\u200c\u200d" or "\U000e0020" <= sign <= "\U000e007f"  # the latter are in flags
    return not joins and unicodedata.category(sign) in {"Cc", "Cf", "Cs", "Zl", "Zp"}
