"""Tells whether a handler is an App, without loading that class into a process that has none."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, TypeGuard

if TYPE_CHECKING:
    from receiver.app.definition import App


def is_app(handler: object) -> TypeGuard[App]:
    return isinstance(handler, getattr(sys.modules.get("receiver.app.definition"), "App", ()))
