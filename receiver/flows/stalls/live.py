"""List the keys of all live Celery tasks, and read their messages, for the check in `receiver.flows.stalls.flows`.

A task that this scan missed would cause a false alarm.

A task first waits in the outbox, is then submitted to Orbit, and ends as a delivery. The transaction that stores the
result writes the task's successors to the outbox.

Workers go on during the scan, and no snapshot covers all these places. So they are read in the direction in which tasks
move: Orbit, the deliveries, and last the outbox. A submitted row stays in the outbox, so that last read also finds the
tasks that were submitted during the scan. Thus a task that was live at the start is listed, or one of its successors
is, or it has ended without any.

`receiver.flows.retention.chords` says why the messages must be searched, and not the chord's own rows.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.protocol.celery import ID_LABEL, PAYLOAD_VERSION
from orbit.protocol.http.tasks import DeliveryState, TaskState
from orbit.sdk import InvalidConfiguration
from receiver.core.observe.find import EventSummary
from receiver.core.records.access import LONG_AGO
from receiver.core.records.outbox.pruning import read_request_sizes
from receiver.core.retention.removal import split_into_batches
from receiver.encryption.messages import decrypt_message
from receiver.flows.records.blocked import LIVE_KEYS, REQUESTS
from receiver.flows.records.results.rows import stored_id
from receiver.flows.retention.chords import MessageText, decode_for_search, read_message

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence

    from orbit.sdk import OrbitClient
    from receiver.core.records.access import RowReader

_PAGE_SIZE: Final = 100


class TooManyTasks(Exception):
    """There are more live tasks than one search may read."""


class LiveTaskScan:
    """One scan of at most `limit` live tasks.

    The scope of `rows` must have `queue_id`.
    """

    def __init__(self, client: OrbitClient, subscription_id: str, rows: RowReader, limit: int) -> None:
        self._client = client
        self._subscription_id = subscription_id
        self._rows = rows
        self._limit = limit
        self._seen: set[str] = set()

    async def keys(self, oldest_chord_sent_at: Callable[[], datetime]) -> AsyncGenerator[list[str]]:
        """Yield the tasks' idempotency keys in pages. Raises TooManyTasks, OrbitError and NotCommitted. Safe to cancel.

        The caller stops as soon as it has found a live task for each of its chords. `oldest_chord_sent_at()` returns
        when the oldest chord without such a task was sent. Tasks that were created since then are the most likely to
        belong to a chord, so they come before old ones, such as thousands of reminders with an ETA. The function is
        called again for each page, because its answer moves forward as the caller finds tasks.
        """
        began_at = await self._rows.now()
        sources = (
            # A quick pass over the recent tasks in Orbit and the other two places, which usually lets the caller stop.
            self._keys_in_orbit(oldest_chord_sent_at),
            self._keys_in_deliveries(),
            self._keys_in_outbox(began_at),
            # The complete scan. Orbit's tasks and deliveries are listed one state after the other, and each list is
            # read twice, because a failed attempt moves an item backwards. For example, a task that goes from RUNNING
            # back to WAITING after WAITING was read is in neither list of that pass.
            self._keys_in_orbit(None),
            self._keys_in_orbit(None),
            self._keys_in_deliveries(),
            self._keys_in_deliveries(),
            self._keys_in_outbox(began_at),
        )
        for source in sources:
            async for keys in source:
                yield keys

    def _take_unseen(self, names: Iterable[str]) -> set[str]:
        """Return the keys or ids that this scan has not seen yet, and remember them. Raises TooManyTasks."""
        unseen = set(names) - self._seen
        self._seen |= unseen
        if len(self._seen) > self._limit:
            raise TooManyTasks
        return unseen

    async def _keys_in_orbit(self, earliest: Callable[[], datetime] | None) -> AsyncIterator[list[str]]:
        """Yield the keys of Orbit's unfinished Celery tasks. With `earliest`, only of those created since that time."""
        for state in (TaskState.WAITING, TaskState.LEASED, TaskState.RUNNING):
            after = None
            while True:
                since = None if earliest is None else earliest().replace(tzinfo=UTC)
                page = await self._client.list_tasks(state, after=after, limit=_PAGE_SIZE, since=since)
                unseen = self._take_unseen(task.key or task.task_id for task in page.tasks)
                # Only Celery's tasks have this payload version.
                keys = {task.key for task in page.tasks if task.key and task.payload_version == PAYLOAD_VERSION}
                yield sorted(keys & unseen)
                if not (after := page.next or None):
                    break

    async def _keys_in_deliveries(self) -> AsyncIterator[list[str]]:
        """Yield the keys of the finished Celery tasks whose results the receiver has not acknowledged to Orbit.

        An EXPIRED delivery has used up its attempts, but counts as live, because an operator can grant it more.
        """
        for state in (DeliveryState.PENDING, DeliveryState.LEASED, DeliveryState.EXPIRED):
            after = None
            while True:
                page = await self._client.list_deliveries(
                    self._subscription_id, state=state, after=after, limit=_PAGE_SIZE
                )
                event_ids = sorted(self._take_unseen(delivery.event_id for delivery in page.deliveries))
                # A delivery only names its event, which has the key. Orbit answers with as many of the first events as
                # fit into one response, so the others are requested again.
                while event_ids:
                    texts = (await self._client.read_events(self._subscription_id, event_ids)).texts
                    del event_ids[: len(texts)]
                    events = [msgspec.json.decode(text, type=EventSummary) for text in texts if text]
                    yield [event.key for event in events if event.key and ID_LABEL in event.labels]
                if not (after := page.next or None):
                    break

    async def _keys_in_outbox(self, since: datetime) -> AsyncIterator[list[str]]:
        """Yield the keys of the rows that wait or were refused, and of those submitted at `since` or later."""
        rows = await self._rows.fetch(LIVE_KEYS, since=since, most=self._limit + 1)
        for start in range(0, len(rows), _PAGE_SIZE):
            yield sorted(self._take_unseen(key.decode(errors="replace") for (key,) in rows[start : start + _PAGE_SIZE]))


async def read_messages(rows: RowReader, keys: Sequence[str]) -> AsyncIterator[tuple[str, MessageText]]:
    """Yield each key with the searchable text of its message. Raises NotCommitted. Safe to cancel.

    A key is left out if its task is not Celery's, or if its message is so damaged that no worker could read it either.
    """
    missing = set(keys)
    for batch in split_into_batches((await read_request_sizes(rows, keys)).items()):
        for key, _, request in await rows.fetch(REQUESTS, keys=batch):
            missing.discard(key)
            if (message := await read_message(rows, request, _decode_message)) is not None:
                yield key, message
    # A restore can remove a task's outbox row, while a separate Orbit keeps the task. Its message is then unknown, and
    # could mention any chord. `is_whole=False` tells the caller so, which then reports its chords as unchecked.
    for key in missing:
        yield key, MessageText(b"", is_whole=False, sent_at=LONG_AGO)


def _decode_message(stored: Mapping[str, Any]) -> MessageText:
    """Return the searchable text of a stored message. `is_whole` is false if an unread part could have a chord's id."""
    try:
        text, is_whole, sent_at = decode_for_search(decrypt_message(stored))
    except InvalidConfiguration:  # the encryption key is missing, as it may be in a web process
        # With "no_steps", the sender says that no chain or chord follows, so the encrypted part hides no chord's id.
        text, is_whole, sent_at = decode_for_search(stored)._replace(is_whole="no_steps" in stored)
    # A member has its chord's id in this header. The caller searches for the id as the database stores it, so append
    # that form too.
    if group := stored["headers"].get("group"):
        text += stored_id(group).encode()
    # A task's result includes the messages of its successors. If they do not all fit, internal *carrier* tasks bring
    # the rest. The messages inside a carrier may be encrypted or stored elsewhere, so they cannot be searched here.
    is_carrier = stored.get("end", {}).get("state") == "CARRIED"
    return MessageText(text, is_whole and not is_carrier, sent_at)
