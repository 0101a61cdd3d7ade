"""A task or its hook stores FAILURE, REVOKED or RETRY with `update_state`, but with no exception as `meta`."""

from asyncio import to_thread

import pytest
from celery import Task, chord
from celery.exceptions import ChordError, Ignore, Reject

from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures

long = pytest.mark.long

META = {"error": "no funds"}


def decline():
    raise KeyError("declined")


def hooked(hook, state, meta):
    """Return a base class with a hook that stores this state."""
    return type("Hooked", (Task,), {hook: lambda self, *_: self.update_state(state=state, meta=meta)})


async def chord_of(site, member):
    """Run a chord. Its callback's argument, or its errback's exception, is added to `site.calls`."""
    errback = site.task(lambda request, error, traceback: site.calls.append(error))
    return await site.ended(chord([member], site.echo.s().on_error(errback.s())))


@pytest.mark.parametrize(
    ("hook", "state", "meta", "options"),
    [
        ("on_failure", "FAILURE", META, {}),
        pytest.param("on_failure", "FAILURE", META, {"ignore_result": True}, marks=long),
        pytest.param("on_failure", "FAILURE", META, {"exactly_once": True, "throws": (KeyError,)}, marks=long),
        pytest.param("on_failure", "FAILURE", {"error": "x" * 20_000_000}, {}, marks=long),
        pytest.param("on_failure", "FAILURE", {"exc_type": 5, "exc_module": "builtins"}, {}, marks=long),
        pytest.param("on_failure", "FAILURE", {"exc_type": "dict", "exc_module": "builtins"}, {}, marks=long),
        pytest.param("on_failure", "REVOKED", "a text", {}, marks=long),
        pytest.param("after_return", "RETRY", 51, {}, marks=long),
        pytest.param("before_start", "FAILURE", META, {}, marks=long),
    ],
)
async def test_the_errback_of_a_chord_gets_the_exception_of_the_member(site, hook, state, meta, options):
    result = await chord_of(site, site.task(decline, base=hooked(hook, state, meta), **options).s())
    (error,) = site.calls
    assert (type(error), repr(error.__cause__)) == (ChordError, "KeyError('declined')")
    assert await site.state(result.id) == "FAILURE"


@long
@pytest.mark.parametrize("hook", ["before_start", "on_success", "after_return"])
async def test_a_member_that_succeeds_still_counts(site, hook):
    await chord_of(site, site.task(lambda: 7, base=hooked(hook, "FAILURE", META)).s())
    assert site.calls == [[7]]


@long
async def test_a_member_that_stores_it_and_rejects_itself_has_failed(site):
    def reject(self):
        self.update_state(state="FAILURE", meta=META)
        raise Reject

    await chord_of(site, site.task(reject, bind=True).s())
    assert [type(error) for error in site.calls] == [ChordError]


async def test_without_an_exception_the_state_can_be_read_and_get_raises_the_error_of_celery(site):
    def give_up(self):
        self.update_state(state="FAILURE", meta=META)
        raise Ignore

    result = await site.ended(site.task(give_up, bind=True).s())
    assert await site.state(result.id) == "FAILURE"
    with pytest.raises(ValueError, match="exception type"):
        await to_thread(result.get, timeout=0)
