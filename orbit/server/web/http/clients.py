"""What the node has to know about released clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

_FIRST_SDK: Final = ["connection", "accept", "accept-encoding", "authorization", "user-agent"]


def is_sdk(headers: Mapping[str, str]) -> bool:
    """Return whether the request is from the SDK, which sends its own defaults for what a program omits."""
    return headers.get("user-agent", "").partition("/")[0] == "orbit-sdk"


def is_first_sdk(headers: Mapping[str, str]) -> bool:
    """Return whether the request is from the SDK of a225e8d, which cannot read the state DISCARDED.

    It sends no version, so only the order of its headers tells: later ones send Authorization after User-Agent, and no
    Connection. Behind a proxy that sorts or drops these headers, it is taken for a later one.
    """
    return is_sdk(headers) and [name for name in headers if name in _FIRST_SDK] == _FIRST_SDK
