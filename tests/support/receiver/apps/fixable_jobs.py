"""An App and a Celery app whose tasks fail while a file with their word is in the folder `BROKEN_WORDS`."""

import os
from pathlib import Path

from celery import Celery

from orbit.sdk import WorkerFailure
from receiver import App

app = App()
celery = Celery(
    "waiting",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current=False,
)


def _is_broken(word):
    return word in {one.name for one in Path(os.environ["BROKEN_WORDS"]).iterdir()}


@app.task("waiting.step")
def step(word: str) -> str:
    if _is_broken(word):
        raise ValueError(word) if word == "unsure" else WorkerFailure("BROKEN")
    return word


@celery.task(name="waiting.load", shared=False)
def load(word, *_):
    if _is_broken(word):
        raise ValueError(word)
    return word


@celery.task(name="waiting.shaky", bind=True, shared=False, acks_late=True, reject_on_worker_lost=True)
def shaky(self):
    """Its first attempt dies, so that the retry of its second one can only be reported as a success."""
    died = Path(os.environ["BROKEN_WORDS"]) / "died"
    if not died.exists():
        died.touch()
        os._exit(1)
    if not self.request.retries:
        raise self.retry(countdown=0)


@celery.task(name="waiting.report", shared=False)
def report(words, *_):
    return words


@celery.task(name="waiting.stubborn", bind=True, shared=False)
def stubborn(self, word, *_):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return word
