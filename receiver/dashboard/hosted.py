"""Answer a dashboard request from synchronous code in an application's web process.

Each request has its own event loop and its own connections, so nothing stays behind that a forked process could share.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import Page
from orbit.runtime.process import loop
from orbit.sdk import InvalidConfiguration
from orbit.sdk.greenlets import separate_loops
from receiver.dashboard import site
from receiver.dashboard.connections import connect

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from receiver.dashboard.frame import Fragment
    from receiver.dashboard.request import PageRequest

_log: Final = get_logger(__name__)


class ServerError(NamedTuple):
    """No page could be made. The caller shows `message` with the status 500."""

    message: str


def respond(
    request: PageRequest, read_variables: Callable[[], Mapping[str, str]], *, waited_s: float = 0
) -> Fragment | Page | ServerError:
    """Return the page, or why there is none. This blocks.

    No exception may reach the framework. Its reports show local variables, and ours have the password and the token.

    `waited_s` is how long the request has already waited for a thread, which counts towards its time limit.
    """
    try:
        separate_loops()  # under gevent, lets each greenlet run an event loop of its own
        within_s = site.REQUEST_TIMEOUT_S - waited_s
        connect_as_user = partial(connect, read_variables, request.user, within_s - site.OWN_ROWS_S)
        page = loop.run(site.respond(request, connect_as_user, within_s))
        return page if isinstance(page, Page) else site.render(page)
    except InvalidConfiguration as error:
        return ServerError(str(error))
    except Exception as error:  # noqa: BLE001 - see above
        _log.exception("unexpected error")
        return ServerError(f"Unexpected {type(error).__name__}. The site's log has its position in the code.")
