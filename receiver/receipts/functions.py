"""Gives a function a name that can be stored, and tells whether the application has or had a function of that name."""

from __future__ import annotations

import hashlib
import inspect
from base64 import b64encode
from collections.abc import Callable
from functools import lru_cache
from types import CodeType, FrameType
from typing import Any, Final

from orbit.sdk.runner.current import ATTEMPT, reraising_interruption
from orbit.sdk.usercode.compiled import read_code_objects
from orbit.sdk.usercode.functions import called

_DIGEST_LENGTH: Final = 4
"""These are 24 bits. If two names have the same digest, a renamed function needs a review instead of being skipped."""
_MAX_OTHERS: Final = 250
"""Keeps a note at about 1 KiB."""

_wrapped_without_key: Final[dict[str, str]] = {}
"""The functions that `once` has wrapped without a key in this process, with their digests."""
_defined_keys: Final[dict[str, str]] = {}
"""The keys that `once` has given to functions outside of any task, as a decorator does."""


def identity_of(function: Callable[..., Any]) -> str:
    """Return the module and the name of the function below all decorators and partials."""
    # A decorator can be above or below a partial, so `called` is applied on both sides.
    inner = called(inspect.unwrap(called(function)))
    name = _name_of(inner.__code__) if hasattr(inner, "__code__") else inner.__qualname__
    return f"{getattr(inner, '__module__', None)}:{name}"


def identity_of_frame(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}:{_name_of(frame.f_code)}"


def short_name(identity: str) -> str:
    """Return the function's own name, short enough for two of them to fit into a task's cause."""
    return identity.partition(":")[2].rpartition(".")[2][:48]


@reraising_interruption()
def is_gone(identity: str) -> bool:
    """Whether the application is known not to have this function."""
    module, _, name = identity.partition(":")
    try:
        return name not in map(_name_of, read_code_objects(module))
    except Exception:  # noqa: BLE001 - a loader can raise anything, and code that cannot be read proves nothing
        return False


def note_wrapped(function: Callable[..., Any], key: str) -> None:
    if not key:
        identity = identity_of(function)
        _wrapped_without_key[identity] = short_digest(identity)
    elif ATTEMPT.get() is None:
        _defined_keys[identity_of(function)] = key


def defined_key_of(identity: str) -> str | None:
    """Return the key in a function's decorator, unless the application also wraps it without one."""
    return None if identity in _wrapped_without_key else _defined_keys.get(identity)


def digests_of_others(identity: str) -> str:
    """Return the digests of functions that exist beside this one, and so cannot be its new name after a deploy.

    They are the rest of its module, and those that `once` has wrapped without a key in other modules.
    """
    prefix = identity.partition(":")[0] + ":"
    elsewhere = [digest for other, digest in _wrapped_without_key.copy().items() if not other.startswith(prefix)]
    return "".join([*_digests_in_module_of(identity), *elsewhere][:_MAX_OTHERS])


def is_among(identity: str, digests: str) -> bool:
    """Whether a value of `digests_of_others` has this function."""
    wanted = {short_digest(identity), short_digest(identity.partition(":")[2])}
    return any(digests[start : start + _DIGEST_LENGTH] in wanted for start in range(0, len(digests), _DIGEST_LENGTH))


def line_of_frame(frame: FrameType) -> str:
    """Return a digest of the running function's code, and the current line within that function."""
    return f"{digest_of_bytecode(frame.f_code)} {frame.f_lineno - frame.f_code.co_firstlineno}"


def is_other_line(first: str | None, second: str | None) -> bool:
    """Whether two values of `line_of_frame` are known to be different lines of the same code."""
    return first is not None and second is not None and first != second and first.split()[0] == second.split()[0]


@lru_cache(256)
@reraising_interruption()
def _digests_in_module_of(identity: str) -> tuple[str, ...]:
    """These leave out the module's name, so that they still match after a deploy has moved it."""
    module, _, own_name = identity.partition(":")
    try:
        names = [
            _name_of(code)
            for code in read_code_objects(module)
            if code.co_name.isidentifier() or code.co_name == "<lambda>"
        ]
    except Exception:  # noqa: BLE001 - as in `is_gone`
        return ()
    if own_name not in names:  # a deploy has already replaced the file of this running process
        return ()
    return tuple(short_digest(name) for name in names if name != own_name)


@lru_cache(256)
def digest_of_bytecode(code: CodeType) -> str:
    """Return a digest of a function's instructions and their lines, without its names and constants."""
    lines = [(start, line - code.co_firstlineno) for start, _, line in code.co_lines() if line]
    return short_digest(repr((code.co_code, lines)))


def short_digest(text: str) -> str:
    """Stored notes depend on this formula."""
    return b64encode(hashlib.sha256(text.encode()).digest()).decode()[:_DIGEST_LENGTH]


def _name_of(code: CodeType) -> str:
    """Return a function's qualified name, and for a lambda also the names that it uses.

    The lambdas of one function share a name. Line numbers cannot tell them apart, because a deploy changes those.
    """
    used = (*code.co_names, *code.co_freevars) if code.co_name == "<lambda>" else ()
    return " ".join((code.co_qualname, *used))
