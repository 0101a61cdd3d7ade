"""Let a package export names without importing their modules until somebody asks for them (PEP 562)."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


def lazy_exports(package: str, names: Mapping[str, str]) -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Return `__getattr__` and `__dir__` for a package. `names` has each module's names, with spaces between them."""
    modules = {name: module for module, exported in names.items() for name in exported.split()}
    members = vars(sys.modules[package])

    def get(name: str) -> object:
        if name in modules:
            members[name] = found = getattr(import_module(modules[name]), name)
            return found
        if name.isidentifier() and not name.startswith("_") and find_spec(f"{package}.{name}"):
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return get, lambda: sorted({*members, *modules, *members["__all__"]})
