"""The dashboard: the user's tasks, with buttons. Django's admin, `asgi_app` and `--page` show the same pages.

visit       what a web server must tell the pages, and what they need to read
fields      reads a list's conditions from a request, and writes them into links
pages       what each page shows
decisions   what a button asks, and how far it has come
changes     carries out an action on some tasks
frame       the static files, and the HTML around a page
site        finds the page for a request, and turns an outage into a message
worker      serves the pages at the address of `receiver work --page`

Only an application's web process imports these:

embedded      calls an embedded Orbit in this process; no other module of the receiver imports the server
connections   opens the database and Orbit for one request
hosted        answers one request on an event loop of its own
csrf          tells the ASGI app's own forms from those of other sites
asgi          the app that FastAPI, Starlette or Flask mounts

The pages work without JavaScript, load nothing from other hosts, and only have relative links.
It needs the extra `web`.
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

__all__ = ["asgi_app"]

if TYPE_CHECKING:
    from receiver.dashboard.asgi import asgi_app
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"receiver.dashboard.asgi": "asgi_app"})
