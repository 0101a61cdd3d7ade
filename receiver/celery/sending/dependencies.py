"""Recognise a `joining` block around the `yield` of a plain `def` dependency of FastAPI. No I/O.

FastAPI runs such a dependency up to its `yield` in a thread of AnyIO, with a copy of the context variables that it then
throws away. So the view cannot see the block. A block that ends before the `yield` is correct, and only the
generator's code tells the two apart in advance.
"""

from __future__ import annotations

import dis
import inspect
from contextlib import contextmanager
from functools import lru_cache
from types import CodeType, FrameType
from typing import Any, Final

_ENTER_GENERATOR: Final[CodeType] = type(contextmanager(lambda: iter(()))()).__enter__.__code__


def outlives_its_context(frame: FrameType) -> bool:
    """Whether the block that a frame is entering will still be open when its job in a thread of AnyIO ends.

    The dependency may also get the block from a helper with `@contextmanager`.
    """
    while frame.f_code.co_flags & inspect.CO_GENERATOR:
        entering = frame.f_back
        if entering is None or entering.f_code is not _ENTER_GENERATOR or entering.f_back is None:
            return False
        if not _yields_inside_with(frame.f_code, frame.f_lasti):
            return False
        frame = entering.f_back
        if frame.f_globals.get("__name__", "").startswith("anyio."):
            return True
    return False


@lru_cache(maxsize=256)
def _yields_inside_with(code: CodeType, entering_offset: int) -> bool:
    """Whether the `with` statement that calls `__enter__` at this offset has a `yield` in its body.

    Its body is the code whose exceptions reach its handler, directly or through the handlers of inner statements.
    """
    bytecode: Any = dis.Bytecode(code)
    instructions = list(bytecode)

    def handlers_at(offset: int) -> list[int]:
        handlers: list[int] = []
        while targets := [entry.target for entry in bytecode.exception_entries if entry.start <= offset < entry.end]:
            if (offset := targets[0]) in handlers:
                break
            handlers.append(offset)
        return handlers

    body_offset = next(one.offset for one in instructions if one.offset > entering_offset)
    new_handlers = set(handlers_at(body_offset)) - set(handlers_at(entering_offset))
    return any(
        one.opname == "YIELD_VALUE" and new_handlers.intersection(handlers_at(one.offset)) for one in instructions
    )
