"""The dashboard: web pages that list the user's tasks, with buttons to retry, resolve and cancel them.

Django's admin, `asgi_app`, `receiver dashboard` and the option `--page` of `consume` and `work` show the same pages.

request     what a web server passes to the pages: the request, and the connections
site        routes a request to its view, renders it, and turns an outage into a message
pages       the overview, and the lists of tasks, workers and schedules
search      the search, and the page of a task
stored      reads what the receiver's own tables have about an id or a key
documents   reads what is only shown on request: a payload, a result, and a handler's exception
arrivals    pairs the messages of `first_time` with their tasks
resends     finds the tasks whose message has come again, so that a bulk retry leaves them out
pruned      finds the results that the handler has probably had, for the same purpose
arguments   reads a Celery task's whole arguments, unless its sender hides them
decisions   the views behind the buttons: a confirmation, then the change and its progress
consent     binds a confirmation to the tasks and the action that it has described
changes     applies an action to some tasks
fields      parses a list's filter from a request, and writes it into links
csrf        tells the dashboard's own forms from those of other sites
tabs        finds the tabs that can have content
frame       the static files, and the HTML layout around a page

Only our own servers import these:

worker      serves the pages inside a running receiver
commands/   start those servers
standalone  serves them for `receiver dashboard`
served      translates the requests and responses of both
results     the pages with the stored events, and a running receiver's figures
snapshots   reads and caches their data

No running receiver imports these:

embedded      calls an embedded Orbit in this process; no other module of the receiver imports the server
connections   opens the database and Orbit for one request

Only an application's web process imports these:

hosted        answers one request on an event loop of its own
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
