"""What the inbox's statements do in the model. Each is recognised as an object, so no SQL is parsed."""

from functools import partial
from operator import itemgetter

from orbit.error_numbers import DUPLICATE_KEY
from orbit.mysql.statement import Written
from orbit.mysql.transaction import Answer
from receiver.core.inbox import statements as sql
from receiver.core.inbox.calls import abandoned
from receiver.core.records import families
from tests.support.simulation.clock import now
from tests.support.simulation.database import ServerError
from tests.support.simulation.scenario import Flaw

CHECK_VIOLATED = 3819
NO_SUCH_SESSION = 1094


def interpret(statement, parameters):
    """Return an async function that runs the statement in a session, and the ids of the events that it names."""
    if isinstance(statement, Written):
        statement, (parameters,) = statement.write.func.__self__, statement.write.args
        event_ids = [row["event_id"] for row in parameters if "event_id" in row]
    else:
        event_ids = parameters.get("event_ids", ())
    return partial(_MEANINGS[id(statement)], parameters), event_ids


async def _insert(rows, session):
    for row in rows:
        key = "inbox", row["event_id"]
        if session.database.history.results[row["event_id"]].flaw is Flaw.INBOX_REFUSES:
            raise ServerError(CHECK_VIOLATED)
        await session.lock(key)
        if session.read(key):
            raise ServerError(DUPLICATE_KEY)
        session.writes[key] = row | {"applied": 1}


async def _advance(rows, session, *, final_state=None):
    for row in rows:
        key = "views", row["task_id"]
        await session.lock(key)
        view = session.read(key)
        if view and (view["task_version"] >= row["task_version"] or view["state"] == final_state):
            raise ServerError(sql.NOT_NEWER)
        session.writes[key] = row


async def _mark_stale(parameters, session):
    for event_id in parameters["event_ids"]:
        session.writes["inbox", event_id]["applied"] = 0


async def _select_stored(parameters, session):
    rows = (session.read(("inbox", event_id)) for event_id in parameters["event_ids"])
    return [(row["event_id"], row["event_sha256"], row["applied"]) for row in rows if row]


async def _select_versions(parameters, session):
    rows = []
    for task_id in sorted(parameters["task_ids"]):
        key = "views", task_id
        if session.read(key) or key in session.database.owners:  # there are no gap locks
            await session.lock(key)
        if view := session.read(key):
            rows.append((task_id, view["task_version"], view["last_event_id"], view["state"]))
    return rows


async def _raise_families(rows, session):
    for row in rows:
        key = "families", row["name"]
        await session.lock(key)
        session.writes[key] = max(row, session.read(key) or row, key=itemgetter("value"))


async def _read_families(parameters, session):
    rows = (session.read(("families", name)) for name in parameters["names"])
    return Answer([(row["name"], row["value"]) for row in rows if row], rowcount=0)


async def _uptime(_, session):
    return [("Uptime", int(now() - session.database.started_at))]


async def _sessions(_, session):
    return [
        (other.id, "", "", "", "Query", int(now() - other.busy_since))
        if other.is_busy
        else (other.id, "", "", "", "Sleep", int(now() - other.idle_since))
        for other in session.database.sessions.values()
    ]


async def _mark(parameters, session):
    session.mark = f"{parameters['prefix']}{session.id}"


async def _marked(parameters, session):
    holders = (other.id for other in session.database.sessions.values() if other.mark == parameters["name"])
    return [(next(holders, None),)]


async def _kill(parameters, session):
    if (victim := session.database.sessions.get(parameters["id"])) is None:
        raise ServerError(NO_SUCH_SESSION)
    session.database.history.note(session.name, "kills", victim.name)
    victim.kill()


_MEANINGS = {
    id(sql.INSERT_MANY): _insert,
    id(sql.ADVANCE_MANY): _advance,
    id(sql.ADVANCE_UNLESS_SUCCEEDED): partial(_advance, final_state="SUCCEEDED"),
    id(sql.MARK_STALE): _mark_stale,
    id(sql.SELECT_MANY): _select_stored,
    id(sql.SELECT_VERSIONS): _select_versions,
    id(abandoned._UPTIME): _uptime,
    id(abandoned._SESSIONS): _sessions,
    id(abandoned._KILL): _kill,
    id(abandoned._MARK): _mark,
    id(abandoned._MARKED): _marked,
    id(families.RAISE_MANY): _raise_families,
    id(families.READ): _read_families,
}
