"""Errbacks with `exactly_once` that Celery would call inline. With `run_tasks`; test_ends.py has a child that dies."""

import json
from asyncio import to_thread

import pytest
from celery import chord
from celery.exceptions import ChordError
from kombu import serialization

from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

pytestmark = pytest.mark.lowest

# ruff: noqa: F811 - fixtures

long = pytest.mark.long


class Declined(Exception):
    pass


def charge(*_, **__):
    error = Declined("no funds", 51)
    error.order = 7
    raise error


def refund_of(site, **options):
    def refund(request, exc, traceback, word="", tx=None):
        site.calls.append((request, exc, traceback, word, tx is not None))

    return site.task(refund, exactly_once=True, **options)


@pytest.mark.parametrize("backend", ["receiver.celery:Backend", pytest.param("cache+memory://", marks=long)])
async def test_an_errback_gets_its_usual_arguments_in_a_transaction(site, backend):
    site.app.conf.result_backend = backend
    failing = site.task(charge)
    result = await site.ended(failing.s(7, cents=100).on_error(refund_of(site).s("own")))
    ((request, error, traceback, *rest),) = site.calls
    assert (request.id, request.task, request.args, request.kwargs) == (result.id, failing.name, [7], {"cents": 100})
    assert (type(error), error.args, error.order) == (Declined, ("no funds", 51), 7)
    assert "in charge" in traceback
    assert rest == ["own", True]


@long
async def test_so_does_that_of_a_chord(site):
    result = await site.ended(chord([site.task(charge).s()], site.echo.s().on_error(refund_of(site).s())))
    ((request, error, _, _, has_transaction),) = site.calls
    assert (request.id, type(error), has_transaction) == (result.id, ChordError, True)


@long
async def test_the_other_forms_get_their_transaction_too(site):
    note = site.task(lambda value, tx=None: site.calls.append((value, tx is not None)), exactly_once=True)
    both = site.task(lambda first, second, tx=None: note(first + second, tx), exactly_once=True)
    result = await site.ended(site.task(charge).s().on_error(note.s()).on_error(both.si(1, 2)))
    assert sorted(site.calls, key=str) == [(result.id, True), (3, True)]


@long
async def test_an_errback_can_retry(site):
    def refund(request, exc, traceback):
        site.calls.append(type(exc))
        return 1 / (len(site.calls) - 1)

    errback = site.task(refund, exactly_once=True, autoretry_for=(ZeroDivisionError,))
    await site.ended(site.task(charge).s().on_error(errback.s()))
    assert site.calls == [Declined, Declined]


@long
async def test_an_errback_gets_large_arguments(site):
    await site.ended(site.task(charge).s("x" * 2_000_000).on_error(refund_of(site).s()))
    assert [len(request.args[0]) for request, *_ in site.calls] == [2_000_000]


@long
async def test_an_errback_runs_although_its_serializer_cannot_write_the_arguments(make_site):
    site = make_site(accept_content=["json", "own"])
    serialization.register("own", json.dumps, lambda text: [[{1, 2}], *json.loads(text)[1:]], "application/x-own")
    try:
        result = await site.ended(site.task(charge, serializer="own").s().on_error(refund_of(site).s()))
    finally:
        serialization.unregister("own")
    assert [(request.id, request.args) for request, *_ in site.calls] == [(result.id, None)]


@long
async def test_an_errback_gets_pickled_arguments(make_site):
    site = make_site(accept_content=["json", "pickle"])
    await site.ended(site.task(charge, serializer="pickle").s({1, 2}).on_error(refund_of(site).s()))
    assert [list(request.args) for request, *_ in site.calls] == [[{1, 2}]]


async def test_an_eager_task_still_calls_its_errback(site):
    await to_thread(site.task(charge).apply, link_error=refund_of(site).s())
    assert [type(error) for _, error, *_ in site.calls] == [Declined]
