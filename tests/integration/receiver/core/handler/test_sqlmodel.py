"""What the manual and our errors tell users of SQLModel, whose Session only adds `exec` to SQLAlchemy's."""

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.contract.pages import Page
from tests.support.receiver.fixtures.notes_table import Note, apply, notes


async def test_the_recipes_session_commits_with_the_event(receiver, lane):
    recipe = {"Session": Session, "book": lambda session, _: session.add(Note(name="booked"))}
    exec(*Page("reference/handlers.md").blocks("SQLModel"), recipe)

    def failing_afterwards(transaction, event):
        recipe["on_result"](transaction, event)
        raise KeyError

    with pytest.raises(HandlerFailed, match="KeyError"):
        await apply(lane, failing_afterwards)
    assert await notes(receiver) == set()
    await apply(lane, recipe["on_result"])
    assert await notes(receiver) == {"booked"}


async def test_the_error_of_exec_shows_what_to_write(lane):
    async def of_async(transaction, _):
        await transaction.session.exec(select(Note))

    for handler in (of_async, lambda transaction, _: transaction.session.exec(select(Note))):
        with pytest.raises(HandlerFailed, match=r"session\.scalars\("):
            await apply(lane, handler)
