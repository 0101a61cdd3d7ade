"""The stand-in for a return value that a receipt cannot give back. A task may ignore it, but not use it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NoReturn

# Python looks these up on the class, past `__getattribute__`. Operators that `object` lacks raise TypeError anyway, but
# those of containers and numbers are listed so that the error gives the real reason.
_OPERATIONS: Final = (
    *("bool", "eq", "ne", "lt", "le", "gt", "ge", "hash", "str", "format", "setattr"),
    *("len", "iter", "contains", "getitem", "setitem", "int", "float", "add", "radd"),
)


def lost_value(error: Callable[[], Exception], declared_class: type | None) -> Any:
    """Return an object that raises `error()` when it is used. `isinstance` only works if its class is declared."""

    def refuse(*_: object) -> NoReturn:
        raise error() from None

    def get_attribute(_: object, name: str) -> type:
        return declared_class if name == "__class__" and declared_class is not None else refuse()

    methods = {f"__{name}__": refuse for name in _OPERATIONS}
    return type("LostValue", (), {**methods, "__getattribute__": get_attribute})()
