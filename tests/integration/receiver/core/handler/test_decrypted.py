"""A call that has read encrypted data leaves no message, even if its own event is plain."""

import pytest

from receiver.core.context.encryption_scope import note_decrypted
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.quarantine.refusal import RefusedEvent
from tests.support.receiver.fixtures.notes_table import apply, event_of


@pytest.mark.parametrize("decrypts", [False, True])
async def test_the_message_is_only_kept_without_decryption(lane, decrypts):
    def handler(*_):
        if decrypts:
            note_decrypted()
        raise KeyError("a secret")

    with pytest.raises(HandlerFailed) as failed:
        await apply(lane, handler)
    kept = RefusedEvent.from_error("0" * 32, event_of(1), failed.value.outcome, failed.value).failure
    assert ("a secret" in kept.message + kept.traceback) is not decrypts
