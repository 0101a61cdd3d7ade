"""Celery's application with the tasks of the mix."""

from bench.harness.mix import KINDS
from bench.peers.celery import app

TASKS = {name: app.task(name=name)(function) for name, function in KINDS.items()}
