"""`transaction.join`: the application's own sessions leave the same rows as on their own connections."""

import asyncio
import json
from contextlib import suppress
from decimal import Decimal
from functools import partial

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from receiver import Router
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.contract.pages import Page
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Note, add, apply, apply_together, event_of, notes

pytestmark = pytest.mark.lowest


@pytest.fixture
def engine(receiver, lane):
    return engine_of(receiver.dsns.admin)


@pytest.fixture
def async_engine(engine):
    return create_async_engine(engine.url.set(drivername="mysql+aiomysql"), poolclass=sa.NullPool)


@pytest.fixture
def factory(engine):
    return sessionmaker(engine)


def joined(factory, work):
    def handler(transaction, _):
        with transaction.join(factory) as session:
            work(session)

    return handler


@pytest.fixture(params=["sessionmaker", "scoped", "function", "async", "async scoped"])
def in_any_form(request, engine, async_engine):
    """Returns a handler that calls `work` with a joined session, and the factory on which to listen."""
    target = sessionmaker(engine)
    if not request.param.startswith("async"):
        forms = {"sessionmaker": target, "scoped": scoped_session(target), "function": partial(target)}
        return partial(joined, forms[request.param]), target
    factory = async_sessionmaker(async_engine, sync_session_class=target)
    if request.param == "async scoped":
        factory = async_scoped_session(factory, asyncio.current_task)

    def make(work):
        async def handler(transaction, _):
            async with transaction.join(factory) as session:
                await session.run_sync(work)

        return handler

    return make, target


def write(session, name):
    session.add(Note(name=name))
    session.flush()


def commit(session, name):
    session.add(Note(name=name))
    session.commit()


async def test_the_manuals_example_commits_with_the_event(receiver, lane, factory):
    example = {"Session": factory, "book": lambda session, _: session.add(Note(name="booked"))}
    exec(Page("reference/handlers.md").blocks("Your own sessions")[0], example)

    def failing_afterwards(transaction, event):
        example["on_result"](transaction, event)
        raise KeyError

    with pytest.raises(HandlerFailed, match="KeyError"):
        await apply(lane, failing_afterwards)
    assert await notes(receiver) == set()
    await apply(lane, example["on_result"])
    assert await notes(receiver) == {"booked"}


async def test_half_of_an_invoice_is_not_stored(receiver, lane, in_any_form):
    def work(session):
        commit(session, "whole")
        write(session, "half")
        session.rollback()

    await apply(lane, in_any_form[0](work))
    assert await notes(receiver) == {"whole"}


async def test_an_exception_that_leaves_the_block_undoes_what_is_uncommitted(receiver, lane, factory):
    def handler(transaction, _):
        with suppress(LookupError), transaction.join(factory) as session:
            write(session, "half")
            session.add(Note(name="pending"))
            raise LookupError
        transaction.execute(add("refused"))

    await apply(lane, handler)
    assert await notes(receiver) == {"refused"}


async def test_a_rollback_cannot_undo_a_write_of_the_transaction(lane, factory):
    def handler(transaction, _):
        with transaction.join(factory) as session:
            write(session, "undone")
            transaction.execute(add("kept"))
            session.rollback()

    with pytest.raises(HandlerFailed, match="would also undo"):
        await apply(lane, handler)


async def test_a_session_cannot_see_anothers_uncommitted_rows(lane, factory):
    def work(session):
        write(session, "uncommitted")
        with factory() as other:
            other.scalars(sa.select(Note)).all()
        session.commit()

    with pytest.raises(HandlerFailed, match="commit it first"):
        await apply(lane, joined(factory, work))


async def test_rows_that_follow_the_last_commit_are_not_dropped(lane, in_any_form):
    with pytest.raises(HandlerFailed, match=r"commit\(\)"):
        await apply(lane, in_any_form[0](lambda session: (commit(session, "whole"), write(session, "half"))))


@pytest.mark.parametrize("work", [write, lambda session, name: session.add(Note(name=name))], ids=["flushed", "added"])
async def test_a_forgotten_commit_fails_the_result(lane, in_any_form, work):
    with pytest.raises(HandlerFailed, match=r"commit\(\)"):
        await apply(lane, in_any_form[0](lambda session: work(session, "lost")))


async def test_a_session_that_has_changed_no_row_needs_no_commit(lane, factory):
    assert (await apply(lane, joined(factory, lambda session: session.execute(sa.delete(Note))))).applied


def announcing(target, heard):
    """Give sessions the usual listeners, which announce what a transaction has added."""

    @sa.event.listens_for(target, "before_flush")
    def note(session, *_):
        session.info.setdefault("added", []).extend(session.new)

    @sa.event.listens_for(target, "after_transaction_end")
    def forget(session, transaction):
        if transaction.parent is None:
            session.info.get("added", []).clear()

    @sa.event.listens_for(target, "after_commit")
    def announce(session):
        if not session.in_nested_transaction():
            heard([each.name for each in session.info.get("added", ())])


async def test_after_commit_waits_and_sees_the_commit_as_it_was(lane, in_any_form):
    (make, target), heard = in_any_form, []
    announcing(target, lambda names: heard.append((names, lane.tally.committed)))

    def work(session):
        with session.begin_nested():
            write(session, "undone")
        session.rollback()
        commit(session, "a")
        session.scalars(sa.select(Note.name)).all()

    await apply(lane, make(work))
    assert heard == [(["a"], 1)]


@pytest.mark.parametrize(
    "more",
    [
        lambda session: session.commit(),
        lambda session: session.add(Note(name="b")),
        lambda session: (session.execute(add("b")), session.rollback()),
    ],
    ids=["commit", "add", "rollback"],
)
async def test_a_session_whose_listeners_wait_may_only_read(receiver, lane, factory, more):
    heard = []
    announcing(factory, heard.append)

    def work(session):
        commit(session, "a")
        with suppress(ValueError):
            more(session)

    with pytest.raises(HandlerFailed, match="defer_listeners=False"):
        await apply(lane, joined(factory, work))
    assert (heard, await notes(receiver)) == ([], set())


@pytest.mark.parametrize("change", [dict.clear, lambda info: info["added"].append(Note(name="never committed"))])
async def test_listeners_that_wait_cannot_get_other_notes(lane, factory, change):
    announcing(factory, print)
    with pytest.raises(HandlerFailed, match=r"session\.info"):
        await apply(lane, joined(factory, lambda session: (commit(session, "a"), change(session.info))))


async def test_listeners_that_need_not_wait_run_at_each_commit(lane, factory):
    heard = []
    announcing(factory, heard.append)

    def handler(transaction, _):
        with transaction.join(factory, defer_listeners=False) as session:
            commit(session, "a")
            commit(session, "b")

    await apply(lane, handler)
    assert heard == [["a"], ["b"]]


async def test_a_failed_result_is_announced_as_a_rollback(lane, in_any_form):
    (make, target), heard = in_any_form, []
    for name in ("after_commit", "after_rollback", "after_soft_rollback"):
        sa.event.listen(target, name, lambda *_, name=name: heard.append(name))
    with pytest.raises(HandlerFailed, match="ZeroDivisionError"):
        await apply(lane, make(lambda session: (commit(session, "a"), 1 / 0)))
    assert heard == ["after_rollback", "after_soft_rollback"]


async def test_a_batch_function_joins_after_its_lock(receiver, factory):
    router, events = Router(), [event_of(number, key=str(number)) for number in range(20)]

    @router.on("*", batch=True)
    def handler(transaction, events):
        with transaction.join(factory) as session:
            transaction.lock("notes")
            for event in events:
                commit(session, event.key)
                assert event.key != "7"

    await apply_together(receiver, router, events)
    assert await notes(receiver) == {event.key for event in events} - {"7"}


async def test_the_engines_options_apply(receiver, lane, engine):
    await receiver.sql("CREATE TABLE documents (body JSON)")
    documents = sa.Table("documents", sa.MetaData(), sa.Column("body", sa.JSON), schema="tenant")
    own = sa.create_engine(engine.url, poolclass=sa.NullPool, json_serializer=partial(json.dumps, default=str))
    own = own.execution_options(schema_translate_map={"tenant": None})

    def work(session):
        session.execute(documents.insert().values(body=[Decimal("1.5")]))
        session.commit()

    await apply(lane, joined(sessionmaker(own), work))
    assert list(await receiver.sql("SELECT body FROM documents")) == [{"body": '["1.5"]'}]


async def test_with_autocommit_a_rollback_undoes_nothing(receiver, lane, engine):
    factory = sessionmaker(engine.execution_options(isolation_level="AUTOCOMMIT"))
    await apply(lane, joined(factory, lambda session: (write(session, "a"), session.rollback(), write(session, "b"))))
    assert await notes(receiver) == {"a", "b"}


async def test_a_factory_that_cannot_join_is_refused(lane, engine, factory, async_engine):
    async def blocks(transaction, _):
        with transaction.join(factory):
            pass

    elsewhere = sessionmaker(sa.create_engine(engine.url.set(database="information_schema"), poolclass=sa.NullPool))
    for handler, reason in [
        (blocks, "plain function"),
        (joined(async_sessionmaker(async_engine), None), "async with"),
        (joined(Session(engine), None), "sessionmaker"),
        (joined(elsewhere, lambda session: commit(session, "a")), "receiver's database"),
    ]:
        with pytest.raises(HandlerFailed, match=reason):
            await apply(lane, handler)


@pytest.mark.with_features
async def test_a_function_of_once_joins_too(receiver, lane, factory):
    from receiver import once

    @once(session=factory)
    def book(session):
        session.add(Note(name="once"))

    with pytest.raises(HandlerFailed, match="ZeroDivisionError"):
        await apply(lane, joined(factory, lambda _: (book(), 1 / 0)))
    assert await notes(receiver) == set()
    await apply(lane, joined(factory, lambda _: book()))
    assert await notes(receiver) == {"once"}


def mark_deleted(session, *_):
    for note in list(session.deleted):
        session.add(note)
        note.name += " (deleted)"


class MarkingSession(Session):
    def delete(self, instance):
        instance.name += " (deleted)"


@pytest.mark.parametrize("rule", ["listener", "class", "async"])
async def test_the_handlers_session_cannot_bypass_the_applications_rules(receiver, lane, engine, async_engine, rule):
    def delete(session):
        session.delete(session.get_one(Note, "coupon"))

    await receiver.sql("INSERT INTO notes VALUES ('coupon')")
    factory = sessionmaker(engine, class_=MarkingSession if rule == "class" else Session)
    if rule != "class":
        sa.event.listen(factory, "before_flush", mark_deleted)
    if rule == "async":
        factory.configure(bind=None)
        _async_factory = async_sessionmaker(async_engine, sync_session_class=factory)
    with pytest.raises(HandlerFailed, match=r"transaction\.join"):
        await apply(lane, lambda transaction, _: delete(transaction.session))
    await apply(lane, joined(partial(factory, bind=engine), lambda session: (delete(session), session.commit())))
    assert await notes(receiver) == {"coupon (deleted)"}


async def test_a_session_class_without_a_factory_has_rules_too(receiver, lane, engine):
    class LibrarySession(Session):
        def delete(self, instance):
            instance.name += " (deleted)"

    def delete(session):
        session.delete(session.get_one(Note, "coupon"))

    await receiver.sql("INSERT INTO notes VALUES ('coupon')")
    with pytest.raises(HandlerFailed, match=r"delete\(\).*transaction\.join"):
        await apply(lane, lambda transaction, _: delete(transaction.session))
    await apply(lane, joined(lambda: LibrarySession(engine), lambda session: (delete(session), session.commit())))
    assert await notes(receiver) == {"coupon (deleted)"}


async def test_rules_that_change_none_of_our_rows_refuse_nothing(lane, engine, factory):
    class OtherSession(MarkingSession):
        pass

    elsewhere = sessionmaker(sa.create_engine(engine.url.set(database="information_schema")), class_=OtherSession)
    sa.event.listen(elsewhere, "before_flush", mark_deleted)
    sa.event.listen(factory, "after_commit", print)
    assert (await apply(lane, lambda transaction, _: write(transaction.session, "a"))).applied


async def test_the_handlers_session_can_still_be_listened_to(lane, factory):
    sa.event.listen(factory, "before_flush", mark_deleted)
    heard = []
    await apply(lane, lambda transaction, _: sa.event.listen(transaction.session, "after_commit", heard.append))
    assert len(heard) == 1
