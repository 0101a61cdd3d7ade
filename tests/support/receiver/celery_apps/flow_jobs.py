"""A Celery app for chains, groups and chords. Its tasks note their calls, and fail while their word is in `broken`."""

from celery import Celery, chord

app = Celery(
    "flows",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current=False,
)
calls = []
broken = set()


def task(function=None, **options):
    if function is None:
        return lambda function: task(function, **options)
    return app.task(name=f"flows.{function.__name__}", shared=False, **options)(function)


def _called(word, value):
    calls.append(word)
    if word in broken:
        raise ValueError(word)
    return value


@task
def echo(value):
    return _called(f"echo {value}", value)


@task(ignore_result=True)
def unheard(value):
    return _called(f"unheard {value}", value)


@task(exactly_once=True, throws=(ValueError,))
def once(value):
    return _called(f"once {value}", value)


@task
def add(first, second):
    return _called(f"add {first} {second}", first + second)


@task
def gather(values):
    return _called("gather", values)


@task
def text(length):
    return "x" * length


@task
def length_of(value):
    return len(value)


@task
def alarm(task_id):
    calls.append("alarm")


@task(bind=True)
def stubborn(self, value):
    calls.append("stubborn")
    if not self.request.retries:
        raise self.retry(countdown=0)
    return value


@task(bind=True)
def spread(self, count):
    return self.replace(chord([echo.s(number) for number in range(count)], length_of.s()))


@task(bind=True)
def recruit(self, value):
    self.add_to_chord(echo.s(value))
    return "recruiter"


@task(bind=True)
def progress(self):
    self.update_state(state="PROGRESS", meta={"done": 1})
    return self.AsyncResult(self.request.id).info
