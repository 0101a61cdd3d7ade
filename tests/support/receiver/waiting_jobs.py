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
    return (Path(os.environ["BROKEN_WORDS"]) / str(word)).exists()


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


@celery.task(name="waiting.report", shared=False)
def report(words, *_):
    return words


@celery.task(name="waiting.stubborn", bind=True, shared=False)
def stubborn(self, word, *_):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return word
