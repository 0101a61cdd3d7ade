"""Defects that a test plants in the inbox, to show that the simulation finds them. Each takes `monkeypatch`."""

import asyncio

from orbit.mysql.errors import CommitUnconfirmed
from receiver.core.inbox import decision, queue
from receiver.core.inbox.health import Health
from receiver.core.inbox.line import Line, Place
from receiver.core.inbox.outcome import Applied
from receiver.core.inbox.store import Store


def acknowledge_unconfirmed(monkeypatch):
    def decide(state, result, conditions):
        if isinstance(result.verdict, CommitUnconfirmed):
            return decision.Acknowledge(Applied(applied=True, duplicate=False))
        return decision.decide(state, result, conditions)

    monkeypatch.setattr(queue, "decide", decide)


def blame_named_member(monkeypatch):
    """A batch function's failure names its first event, which need not be the cause."""

    def decide(state, result, conditions):
        if getattr(result.verdict, "event_id", None) == state.event.event_id:
            result = result._replace(batch_size=1)
        return decision.decide(state, result, conditions)

    monkeypatch.setattr(queue, "decide", decide)


def retry_at_the_back(monkeypatch):
    close = Line.close

    def close_and_move(self, place):
        close(self, place)
        self.remove(place.entries)
        for entry in place.entries:
            self.append(entry)

    monkeypatch.setattr(Line, "close", close_and_move)


def ignore_earlier_names(monkeypatch):
    monkeypatch.setattr(Place, "_must_follow", lambda self, earlier: earlier.names is None)


def go_on_after_giving_back(monkeypatch):
    monkeypatch.setattr(Line, "revoke_behind", lambda *_: None)
    monkeypatch.setattr(queue.InboxQueue, "_is_giving_back", property(lambda _: False, lambda *_: None), raising=False)


def call_for_stale_events(monkeypatch):
    write = Store.write

    async def write_and_call(self, records, calls, transaction, *, compare):
        verdicts = await write(self, records, calls, transaction, compare=compare)
        if calls is not None:
            await calls.handle(transaction, [row.event for row in records if not verdicts[row.event_id].applied])
        return verdicts

    monkeypatch.setattr(Store, "write", write_and_call)


def never_pause(monkeypatch):
    def decide(state, result, conditions):
        decided = decision.decide(state, result, conditions)
        return decision.Release(*decided) if isinstance(decided, decision.Pause) else decided

    monkeypatch.setattr(queue, "decide", decide)


def charge_for_waiting(monkeypatch):
    def give_up(*arguments):
        return original(*arguments)._replace(uses_attempt=True, delay_s=None)

    original = decision._give_up
    monkeypatch.setattr(decision, "_give_up", give_up)


def store_discarded(monkeypatch):
    monkeypatch.setattr(queue, "mark_discarded", lambda *_, **__: asyncio.sleep(0))


def never_back_off(monkeypatch):
    monkeypatch.setattr(decision, "retry_delay", lambda _: 1)


def never_end_an_outage(monkeypatch):
    monkeypatch.setattr(Health, "until_available", lambda *_: asyncio.Future())
