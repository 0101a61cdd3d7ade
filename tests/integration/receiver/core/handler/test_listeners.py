"""SQLAlchemy's listeners learn of a handler's transaction at the true moment. `nox -s plugins` has real plugins."""

import threading
from contextlib import suppress

import pytest
from sqlalchemy import Engine, event

from orbit.mysql.errors import CommitUnconfirmed
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.notes_table import Note, apply, notes
from toxiproxy import CutBeforeCommit, DropCommitOk, MySQLProxy

pytestmark = pytest.mark.lowest

ENDS = ("before_commit", "after_commit", "after_rollback")


@pytest.fixture(params=["plain", "async"])
def listening(request):
    """Returns a handler that adds a note and calls `then` with its session. `heard` has each event and its thread."""

    def make(heard, then=lambda _: None):
        def body(session):
            heard.append(("call", threading.get_ident()))
            for name in ENDS:
                event.listen(session, name, lambda _, name=name: heard.append((name, threading.get_ident())))
            session.add(Note(name="handler"))
            session.flush()
            then(session)

        async def asynchronous(tx, _):
            await tx.session.run_sync(body)

        return asynchronous if request.param == "async" else lambda tx, _: body(tx.session)

    return make


def names(heard):
    assert len({thread for _, thread in heard}) == 1
    return [name for name, _ in heard[1:]]


async def test_what_before_commit_writes_commits_with_the_event(receiver, lane, listening):
    def audit(session):
        event.listen(session, "before_commit", lambda _: session.add(Note(name="audit")))
        event.listen(session, "after_commit", lambda _: (confirmed.append(lane.tally.committed), 1 / 0))

    heard, confirmed = [], []
    assert (await apply(lane, listening(heard, audit))).applied
    assert (names(heard), confirmed) == (["before_commit", "after_commit"], [1])
    assert await notes(receiver) == {"handler", "audit"}


@pytest.mark.parametrize(
    ("mistake", "expected"),
    [
        (lambda _: 1 / 0, []),
        (lambda session: (session.begin_nested(), 1 / 0), ["after_rollback"]),
        (lambda session: event.listen(session, "before_commit", lambda _: 1 / 0), ["before_commit"]),
        (lambda session: session.commit(), []),
    ],
    ids=["raises", "leaves a savepoint open", "before_commit raises", "commits itself"],
)
async def test_a_failure_is_a_rollback(receiver, lane, listening, mistake, expected):
    heard = []
    with pytest.raises(HandlerFailed):
        await apply(lane, listening(heard, mistake))
    assert (names(heard), await notes(receiver)) == ([*expected, "after_rollback"], set())


@pytest.mark.usefixtures("lane")
@pytest.mark.parametrize(
    ("fault", "end", "rows"), [(DropCommitOk, "after_commit", {"handler"}), (CutBeforeCommit, "after_rollback", set())]
)
async def test_an_unanswered_commit_is_announced_as_it_has_ended(receiver, listening, fault, end, rows):
    heard, dsn = [], receiver.dsns.admin
    async with MySQLProxy(*dsn.hosts[0]) as proxy:
        armed = proxy.arm(fault())
        with pytest.raises(CommitUnconfirmed):
            await apply(receiver.lane(dsn.with_host("127.0.0.1", proxy.port)), listening(heard))
    assert (armed.fired, names(heard), await notes(receiver)) == (True, ["before_commit", end], rows)


async def test_listeners_of_all_engines_hear_of_a_call_that_does_not_use_sqlalchemy(lane):
    heard = []
    listeners = {name: lambda _, name=name: heard.append(name) for name in ("begin", "commit")}
    for name, listener in listeners.items():
        event.listen(Engine, name, listener)
    try:
        await apply(lane, lambda *_: heard.append("call"))
    finally:
        for name, listener in listeners.items():
            event.remove(Engine, name, listener)
    assert heard == ["begin", "call", "commit"]


async def test_no_thread_stays_behind(lane, listening):
    for number in (1, 2):  # the second call fails, because its note exists
        with suppress(HandlerFailed):
            await apply(lane, listening([]), number)
    await until(lambda: not any(one.name == "receiver-handler" for one in threading.enumerate()))
