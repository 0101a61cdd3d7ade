"""The definition of a subprotocol as data: the names and bodies of its messages.

`pulse.events.v1` is defined in `events.frames.VOCABULARY`, and `pulse.worker.v1` in `worker.frames.VOCABULARY`. A new
subprotocol only needs such a definition, and no change in `session`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from orbit.protocol.session.body import Body


@dataclass(frozen=True, slots=True)
class Either:
    """A body with two forms: `present` if it has this member, and otherwise `absent`."""

    member: str
    present: type[Body]
    absent: type[Body]

    def parse(self, body: object, path: str = "body", *, lenient: bool = False) -> Body:
        """Read an untrusted body; raises InvalidValue."""
        form = self.present if isinstance(body, dict) and self.member in body else self.absent
        return form.parse(body, path, lenient=lenient)


@dataclass(frozen=True, slots=True)
class Request:
    """A request's body, its answer's body, and `check(request, reply)`, which raises InvalidValue."""

    body: type[Body] | Either
    reply: type[Body] | Either
    check: Callable[[Any, Any], None]


def _suits(_hello: Any, _push: Any) -> None:
    """Accept every push, whatever the client's hello contains."""


@dataclass(frozen=True, slots=True)
class Pushed:
    """A push's body, and `check(hello, push)`, which raises InvalidValue if this client does not accept the push."""

    body: type[Body] | Either
    check: Callable[[Any, Any], None] = _suits


@dataclass(frozen=True, slots=True, kw_only=True)
class Vocabulary:
    """The names and bodies of one subprotocol.

    `greeting` describes `hello` and `welcome`. `capacity` is the name of the request after whose first confirmation the
    server may push. This request must be in `requests`, and its body must have a `sequence`.
    """

    subprotocol: str
    path: str
    hello: str
    welcome: str
    greeting: Request
    capacity: str
    requests: Mapping[str, Request]
    pushes: Mapping[str, Pushed]
