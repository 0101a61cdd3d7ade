"""Calls a function once a module has been imported, so that a library can be patched without importing it."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType


def call_after_import(name: str, callback: Callable[[], object]) -> None:
    """Call `callback` now if this module is imported, or else let its import do so before it returns."""
    if name in sys.modules:
        callback()
    else:
        sys.meta_path.insert(0, _Finder(name, callback))


class _Finder:
    """This stays in `sys.meta_path`, because a removal could make an import in another thread skip a finder."""

    def __init__(self, name: str, callback: Callable[[], object]) -> None:
        self._name, self._callback = name, callback

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name != self._name:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)) is not None:
                loader: Any = _Loader(spec, self._callback)
                spec.loader = loader
                return spec
        return None


class _Loader:
    def __init__(self, spec: ModuleSpec, callback: Callable[[], object]) -> None:
        self._spec, self._callback = spec, callback
        self._original: Any = spec.loader

    def __getattr__(self, name: str) -> object:
        return getattr(self._original, name)

    def exec_module(self, module: ModuleType) -> None:
        module.__loader__ = self._spec.loader = self._original
        self._original.exec_module(module)
        self._callback()
