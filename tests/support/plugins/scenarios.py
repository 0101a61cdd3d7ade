"""What is done with a plugin. Each scenario returns what it has observed, which must not depend on the way."""

import gc
import itertools
import threading
from collections import Counter

from tests.support.plugins.plugin import journal
from tests.support.plugins.ways import Planned
from tests.support.processes.waiting import wait_until
from toxiproxy import CutBeforeCommit, DropCommitOk

ROUNDS = 50
GROUP = 10
"""A round has two groups, so there are 1,000 calls."""

_keys = itertools.count(1)


class Order:
    """A new order in the state NEW, and the steps that use it. Unless it is `cold`, a page has cached it."""

    def __init__(self, way, plugin, *, cold=False):
        self._way, self._plugin, self.key = way, plugin, next(_keys)
        self.reads = []
        with way.site.transaction() as session:
            plugin.create(session, self.key)
        if not cold:
            self.look()
        journal.clear()

    def write(self, state):
        return lambda session: self._plugin.write(session, self.key, state)

    def read(self, session):
        self.reads.append(f"the handler reads {self._plugin.read(session, self.key)}")

    def page(self):
        return self._way.elsewhere(lambda session: self._plugin.page(session, self.key))

    def look(self, _=None):
        self.reads.append(f"a page reads {self.page()}")

    def seen(self):
        return {
            "row": journal.committed(self._plugin.table, self.key),
            "page": self.page(),
            "kept": self._way.elsewhere(lambda session: self._plugin.kept(session, self.key)),
            "reads": list(self.reads),
            "callbacks": list(journal.callbacks[self.key]),
        }


def fail(_):
    raise Planned


def _seen(*orders):
    keys = [order.key for order in orders]
    return {"orders": [order.seen() for order in orders], "announced": [keys.index(one) for one in journal.announced]}


def success(way, plugin):
    order = Order(way, plugin)
    assert way.alone([order.write("PAID")])
    return _seen(order)


def failure(way, plugin):
    order = Order(way, plugin)
    assert not way.alone([order.write("REFUNDED"), order.read, order.look, fail])
    return _seen(order)


def group(way, plugin):
    orders = [Order(way, plugin) for _ in range(3)]
    assert way.transact(*([order.write("PAID"), order.read] for order in orders))
    return _seen(*orders)


def another_event_fails(way, plugin):
    good, bad = Order(way, plugin), Order(way, plugin)
    call = [good.write("PAID"), good.read]
    assert not way.transact(call, [bad.write("REFUNDED"), bad.read, fail])
    # What `before_commit` writes belongs to its event, so it may run before a later event of the group has failed.
    journal.callbacks[good.key] = [one for one in journal.callbacks[good.key] if not one.startswith("before_commit")]
    between = _seen(good, bad)
    assert way.transact(call)
    return _seen(good, bad) | {"between": between}


def savepoint_is_undone(way, plugin):
    kept, undone = Order(way, plugin), Order(way, plugin)

    def attempt(session):
        try:
            with way.site.savepoint(session):
                undone.write("REFUNDED")(session)
                undone.read(session)
                raise Planned
        except Planned:
            undone.read(session)

    assert way.transact([attempt, kept.write("PAID")])
    return _seen(kept, undone)


def another_transaction_fails_meanwhile(way, plugin):
    good, bad = Order(way, plugin), Order(way, plugin)

    def meanwhile():
        assert not way.transact([bad.write("REFUNDED"), bad.read, fail])

    assert way.transact([good.write("PAID"), good.read], before_commit=meanwhile)
    return _seen(good, bad)


def page_reads_before_the_commit(way, plugin):
    order = Order(way, plugin)
    assert way.transact([order.write("PAID")], before_commit=order.look)
    return _seen(order)


def second_event_reads_what_the_first_wrote(way, plugin):
    order = Order(way, plugin)
    assert way.transact([order.write("PAID")], [order.read, order.look])
    return _seen(order)


def second_event_reads_what_the_first_wrote_and_fails(way, plugin):
    order = Order(way, plugin, cold=True)
    assert not way.transact([order.write("REFUNDED")], [order.read, order.look, fail])
    return _seen(order)


def third_event_fails_after_the_second_has_read(way, plugin):
    order = Order(way, plugin, cold=True)
    assert not way.transact([order.write("REFUNDED")], [order.read], [order.look, fail])
    return _seen(order)


def second_event_writes_what_the_first_read(way, plugin):
    order = Order(way, plugin, cold=True)
    assert way.transact([order.read], [order.write("PAID")], [order.read])
    return _seen(order)


def tenants(way, plugin):
    """Return how many callbacks read their own tenant's order, if the tenant is a thread-local value."""
    orders, current, right = [Order(way, plugin) for _ in range(6)], threading.local(), []

    def call_for(order):
        def read_own():
            right.append(plugin.read(None, current.key) == f"of {order.key}")

        def step(session):
            current.key = order.key
            order.write(f"of {order.key}")(session)
            way.site.on_commit(read_own)

        return [step]

    way.backlog([call_for(order) for order in orders * 30])
    return sum(right)


def cache_is_not_told_yet(way, plugin):
    """The previous call's COMMIT has ended its turn, but its thread has yet to invalidate the cache."""
    order = Order(way, plugin)
    journal.commit(plugin.table, order.key, "PAID")
    assert way.alone([order.read])
    return order.reads


def lost_answer(way, plugin, committed):
    order = Order(way, plugin)
    fault = DropCommitOk() if committed else CutBeforeCommit()
    again = way.lose_commit(fault, [order.write("PAID"), order.read, order.look])
    in_doubt = _seen(order)
    assert again()
    return {"in doubt": in_doubt, "settled": _seen(order)}


def late_commit(way, plugin):
    order = Order(way, plugin)
    way.commit_late([order.write("PAID")], meanwhile=order.look)
    wait_until(lambda: _seen(order)["orders"][0]["page"] == "PAID", "the page to show the committed row")
    return _seen(order)


def memory(way, *plugins):
    """Return the kinds of objects, including threads, of which each round leaves one behind.

    In a round, the last event of a group fails, and then a group succeeds. The calls use the plugins in turn.
    """
    orders = [Order(way, plugin) for plugin in plugins]
    turns = zip(itertools.cycle(orders), itertools.count())

    def calls():
        return [[order.write(f"S{number}")] for order, number in itertools.islice(turns, GROUP)]

    def alive_after(rounds):
        for _ in range(rounds):
            *good, bad = calls()
            assert not way.transact(*good, [*bad, fail])
            assert way.transact(*calls())
        for plugin in plugins:
            plugin.forget()
        journal.clear()
        gc.collect()
        return Counter(type(one).__qualname__ for one in gc.get_objects()) + Counter(threads=threading.active_count())

    before = alive_after(2)  # the first calls fill the caches of statements and types
    halfway, after = alive_after(half := ROUNDS // 2), alive_after(half)
    # A leak grows in both halves. A cache that fills, or a thread that is still ending, only shows in one.
    in_both = (halfway - before) & (after - halfway)
    return {name: after[name] - before[name] for name, count in in_both.items() if count >= half}
