"""Keeps the module's path under which releases have stored a class or a function.

A result backend stores a task's exception by that path, or as a pickle, which another release may read.
"""

import sys
from typing import TypeVar

T = TypeVar("T")


def keeps_path(definition: T) -> T:
    """Let a definition be found, and stored, in a module of the same name below `receiver.handler`."""
    path = f"receiver.handler.{definition.__module__.rpartition('.')[2]}"
    sys.modules[path] = sys.modules[definition.__module__]
    definition.__module__ = path
    return definition
