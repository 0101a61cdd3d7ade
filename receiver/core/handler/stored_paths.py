"""Keeps the module's path under which releases have stored a class or a function.

A result backend stores a task's exception by that path, or as a pickle, which another release may read.
"""

import sys
from typing import TypeVar

T = TypeVar("T")


def keeps_path(definition: T) -> T:
    """Let a definition of this package be found, and stored, below `receiver.handler`."""
    path = definition.__module__.replace("receiver.core.", "receiver.")
    sys.modules[path] = sys.modules[definition.__module__]
    definition.__module__ = path
    return definition
