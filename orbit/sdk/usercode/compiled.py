"""Read a module's code without running it. Its attributes would miss nested functions, and can have been replaced."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from importlib.machinery import SourceFileLoader
from importlib.util import find_spec
from pathlib import Path
from types import CodeType
from typing import Any


def read_code_objects(module: str) -> list[CodeType]:
    """Return the code of a module and of its classes and functions, or nothing if there is no such module.

    If the module cannot be read, this raises what its loader raises.
    """
    loaded = sys.modules.get(module)
    if loaded is not None and loaded.__spec__ is None:  # a script
        path = str(loaded.__file__)
        return list(_walk(compile(Path(path).read_bytes(), path, "exec", dont_inherit=True)))
    try:
        spec = find_spec(module)
    except ModuleNotFoundError:  # its package
        return []
    if spec is None or spec.origin is None:
        return []
    # An import hook can have wrapped the loader.
    loader: Any = spec.loader if hasattr(spec.loader, "get_code") else SourceFileLoader(spec.name, spec.origin)
    return list(_walk(loader.get_code(spec.name)))


def _walk(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _walk(constant)
