"""Look at an exception without running any of its own code, and without its text, which may contain the payload.

An exception's class can define `__str__`, `__class__` and every attribute, and each of them can raise. So this module
only uses `type()` and the attributes of the built-in classes.
"""

from __future__ import annotations

import os
import sys
import sysconfig
import traceback
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from types import FrameType
from typing import Any, Final

CLASS_NAME_MAX: Final = 128
"""The maximum length of an exception's class name in logs and reports."""
LINE_MAX: Final = 200

_NAME: Final[Any] = vars(type)["__qualname__"]
_TRACEBACK: Final[Any] = vars(BaseException)["__traceback__"]
_DICT: Final[Any] = vars(BaseException)["__dict__"]
_EXCEPTIONS: Final[Any] = vars(BaseExceptionGroup)["exceptions"]

_PROJECT: Final = tuple(f"{Path(__file__).parents[2] / name}/" for name in ("orbit", "receiver"))
"""How the names of this project's files begin. The receiver calls functions of users too."""
_INSTALLED: Final = tuple(
    {f"{sysconfig.get_path(name)}/" for name in ("purelib", "platlib")}
    # An environment can also use the packages of another one, or of the system.
    | {f"{folder}/" for folder in sys.path if Path(folder).name in ("site-packages", "dist-packages")}
)
_CALLERS: Final = (*_PROJECT, *(f"{folder}{name}/" for folder in _INSTALLED for name in ("celery", "sentry_sdk")))
"""The packages that call a task on its way from a worker."""
_COMPILED: Final = tuple(EXTENSION_SUFFIXES)
_STANDARD: Final = tuple({f"{sysconfig.get_path(name)}/" for name in ("stdlib", "platstdlib")})
_LIBRARIES: Final = ("<frozen ", "<string>", "<sqlalchemy ", *_PROJECT, *_INSTALLED, *_STANDARD)
"""How the names of files begin that users do not write themselves, if their program is not installed as a package."""


def class_name(value: object) -> str:
    """Return the name of the class of an exception, or of any value, in printable characters."""
    return _escaped(_NAME.__get__(type(value)))[:CLASS_NAME_MAX]


def _escaped(name: str) -> str:
    """Escape control characters and backslashes, as in a Python string. Letters of any language stay."""
    return str.__repr__(name)[1:-1]


def is_a(error: BaseException, *kinds: type[BaseException]) -> bool:
    """Whether an exception is an instance of one of these classes. `isinstance` would ask the exception itself."""
    return issubclass(type(error), kinds)


def members(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group, and in its groups. Any other exception is its only member."""
    found: list[BaseException] = []
    waiting = [error]
    while waiting:
        member = waiting.pop()
        if is_a(member, BaseExceptionGroup):
            waiting.extend(reversed(_EXCEPTIONS.__get__(member)))
        else:
            found.append(member)
    return found


def notes_of(error: BaseException) -> list[object]:
    """Return what was added with `add_note`."""
    notes = dict.get(_DICT.__get__(error), "__notes__")
    return notes if type(notes) is list else []


def traceback_of(error: BaseException) -> Any:
    """Return the traceback of an exception, or None if it was never raised."""
    return _TRACEBACK.__get__(error)


def line_of(error: BaseException) -> str:
    """Return the line that raised, or the line of the user's program that called the library which raised.

    Of a group, this is the line of its first member.
    """
    return line_among([line for line, _ in _stack(error)])


def module_of(error: BaseException) -> str | None:
    """Return the name of the module that has `line_of`, or None if the exception was never raised."""
    frame = dict(_stack(error)).get(line_of(error))
    if frame is None:
        return None
    name = dict.get(frame.f_globals, "__name__")
    return name if type(name) is str else ""


def _stack(error: BaseException) -> list[tuple[str, FrameType]]:
    trace = traceback_of(members(error)[0])
    return [(f"{_file_of(frame)}:{number}", frame) for frame, number in traceback.walk_tb(trace)]


def _file_of(frame: FrameType) -> str:
    """Cython gives a library's frames relative names, such as `lib/sqlalchemy/...`, which look like a user's."""
    module_file = dict.get(frame.f_globals, "__file__")
    if type(module_file) is str and module_file.startswith(_INSTALLED) and module_file.endswith(_COMPILED):
        return module_file
    return frame.f_code.co_filename


def portable_line(error: BaseException) -> str:
    """Return `line_of` as `portable` writes it."""
    return portable(line_of(error))


def portable(line: str) -> str:
    """Return `file:number` in printable characters, and without the folder from which Python has imported the file.

    So the same line has the same text on every machine, and in every release that has a folder of its own.
    """
    folders = (f"{os.path.abspath(folder).rstrip('/')}/" for folder in sys.path)  # noqa: PTH100 - a link must stay as it is
    return _escaped(min((line.removeprefix(folder) for folder in folders), key=len, default=line))[-LINE_MAX:]


def line_among(lines: list[str]) -> str:
    """Return the last line of the user's program in a stack of `file:number`, which begins with the outermost call."""
    own = [line for line in lines if not line.startswith(_LIBRARIES)]
    return (own or _installed(lines) or lines or ["an unknown line"])[-1]


def _installed(lines: list[str]) -> list[str]:
    """Return the lines of an installed program: those in the file with the first function that was called."""
    for line in lines:
        if line.startswith(_INSTALLED) and not line.startswith(_CALLERS):
            file = line.rpartition(":")[0]
            return [location for location in lines if location.rpartition(":")[0] == file]
    return []
