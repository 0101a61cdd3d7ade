"""Turn the exception of a failed handler into bounded texts that are safe to print.

A *stack* has only files, lines, functions and classes, so it may be logged. A *traceback* also has the messages, which
are the user's data.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from traceback import walk_tb
from typing import TYPE_CHECKING, Any, Final

from orbit.protocol.encrypted import ENCRYPTED
from orbit.runtime.exceptions import class_name, members, traceback_of
from orbit.runtime.tracebacks import shorten
from orbit.sdk.usercode.exceptions import MESSAGE_MAX, TRACEBACK_MAX, traceback_text
from receiver.core.records.hand_backs import CELERY_ENCRYPTED, handed_back_versions

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

NOT_KEPT: Final = "No exception is stored for this failure. A receiver stores the next one."

_CIPHERTEXT: Final = re.compile(rf'"{ENCRYPTED}":"[0-9a-f]{{8}}:')
_CAUSED: Final = "\n\nThe above exception was the direct cause of the following exception:\n\n"
_DURING: Final = "\n\nDuring handling of the above exception, another exception occurred:\n\n"


@dataclass(frozen=True, slots=True, repr=False)
class Failure:
    """An exception's message and traceback. Line ends are their only control characters."""

    message: str
    traceback: str


def describe_failure(event: Event, error: BaseException, *, has_decrypted: bool = False) -> Failure:
    """Return what is kept of an exception. With encrypted data, that is only the stack. This never raises."""
    if has_decrypted or _is_encrypted(event):
        return Failure(ENCRYPTED, stack_text(error))
    try:
        message = str.__str__(str(error))
    except BaseException:  # noqa: BLE001 - the exception's own code may raise anything
        message = "<the exception cannot be turned into text>"
    return Failure(_printable(message, MESSAGE_MAX), traceback_text(error))


def stack_text(error: BaseException) -> str:
    """Return the stacks of an exception and its causes, in the layout of a traceback. None of their code is run."""
    text = ""
    seen: set[int] = set()
    link = ""
    current: BaseException | None = error
    while current is not None and id(current) not in seen and len(text) < TRACEBACK_MAX:
        seen.add(id(current))
        text = _own_stack(current) + link + text
        current, link = _predecessor(current)
    return _printable(text, TRACEBACK_MAX)


def _own_stack(error: BaseException) -> str:
    frames = (
        f'  File "{frame.f_code.co_filename}", line {number}, in {frame.f_code.co_name}'
        for frame, number in walk_tb(traceback_of(error))
    )
    return "\n".join(("Traceback (most recent call last):", *frames, class_name(error)))


def _predecessor(error: BaseException) -> tuple[BaseException | None, str]:
    """Return the exception that has led to this one, and the text between them. For a group, it is the first member."""
    if (first_member := members(error)[0]) is not error:
        return first_member, _CAUSED
    if _attribute(error, "__suppress_context__"):
        return _attribute(error, "__cause__"), _CAUSED
    return _attribute(error, "__context__"), _DURING


def _attribute(error: BaseException, name: str) -> Any:
    """Read an attribute as the built-in class does, because a subclass can override it."""
    return vars(BaseException)[name].__get__(error)


def _is_encrypted(event: Event) -> bool:
    """Whether the event brings encrypted data. A large message of Celery is not in it, but its version tells."""
    return _CIPHERTEXT.search(event.result or "") is not None or handed_back_versions(event) == CELERY_ENCRYPTED


def _printable(text: str, most: int) -> str:
    signs = (sign if sign.isprintable() or sign == "\n" else ascii(sign)[1:-1] for sign in shorten(text, most))
    return shorten("".join(signs), most)
