"""The stand-in for a return value that a receipt cannot give back. A task may ignore it, but not use it."""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Callable
from typing import Any, Final, NoReturn

# Python looks these up on the class, past `__getattribute__`. Operators that `object` lacks raise TypeError anyway, but
# those of containers and numbers are listed so that the error gives the real reason.
_OPERATIONS: Final = (
    *("bool", "eq", "ne", "lt", "le", "gt", "ge", "hash", "str", "format", "setattr"),
    *("len", "iter", "contains", "getitem", "setitem", "int", "float", "add", "radd"),
)
_FORMATTERS: Final = frozenset({"pprint", "reprlib"})
_DIAGNOSTICS: Final = frozenset({"asyncio", "bdb", "pdb", "traceback"})
"""These show variables or a future's result, and unlike Sentry or pytest, they can fail if a `repr` raises."""


def lost_value(error: Callable[[], Exception], declared_class: type | None) -> Any:
    """Return an object that raises `error()` when it is used. `isinstance` only works if its class is declared."""

    def refuse(*_: object) -> NoReturn:
        raise error() from None

    def get_attribute(_: object, name: str) -> type:
        return declared_class if name == "__class__" and declared_class is not None else refuse()

    def represent(_: object) -> str:
        return "<a return value that once cannot restore>" if _package_that_formats() in _DIAGNOSTICS else refuse()

    methods = {f"__{name}__": refuse for name in _OPERATIONS}
    return type("LostValue", (), {**methods, "__getattribute__": get_attribute, "__repr__": represent})()


def _package_that_formats() -> str | None:
    """Return who wants the `repr`. Only the nearest caller counts, because a whole task can run below `asyncio`."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        module = str(frame.f_globals.get("__name__"))
        is_in_repr = frame.f_code.co_name == "__repr__" or module == "dataclasses"  # of an object that holds the value
        if module != __name__ and module not in _FORMATTERS and not is_in_repr:
            return module.partition(".")[0]
    return None
