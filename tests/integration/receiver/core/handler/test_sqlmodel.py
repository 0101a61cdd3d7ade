"""What our errors tell users of SQLModel, whose Session only adds `exec` to SQLAlchemy's."""

import pytest
from sqlalchemy import select

from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.notes_table import Note, apply


async def test_the_error_of_exec_shows_what_to_write(lane):
    async def of_async(transaction, _):
        await transaction.session.exec(select(Note))

    for handler in (of_async, lambda transaction, _: transaction.session.exec(select(Note))):
        with pytest.raises(HandlerFailed, match=r"session\.scalars\("):
            await apply(lane, handler)
