"""A library wraps Celery's tracer without `functools.wraps`. No task may run without the guard inside it."""
# ruff: noqa: F811 - the fixtures are imported

from asyncio import to_thread

from celery.app import trace

from orbit.sdk import InvalidConfiguration
from receiver.celery.tracer import receipts
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures


def wrap_tracers(monkeypatch, wrap):
    build = trace.build_tracer
    monkeypatch.setattr(trace, "build_tracer", lambda *args, **kwargs: wrap(build(*args, **kwargs)))


class Hiding:
    def __init__(self, tracer):
        self.tracer = tracer

    def __call__(self, *args):
        return self.tracer(*args)


async def test_a_tracer_in_the_closure_of_a_wrapper_is_guarded(site, monkeypatch):
    def wrap(tracer):
        def wrapper(*args):
            return tracer(*args)

        return wrapper

    def fail():
        raise KeyError

    wrap_tracers(monkeypatch, wrap)
    await site.ended(site.task(fail, on_failure=lambda *_: site.calls.append(receipts.error_of_function())).s())
    assert [type(error) for error in site.calls] == [KeyError]


async def test_a_task_fails_before_it_runs_if_its_tracer_is_hidden(site, monkeypatch):
    wrap_tracers(monkeypatch, Hiding)
    for _ in range(2):
        result = await site.ended(site.echo.s(1))
        state, error = await to_thread(site.read, result.id)
        assert (state, type(error), site.calls) == ("FAILURE", InvalidConfiguration, [])
