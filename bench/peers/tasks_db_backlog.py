"""The task of `distance` for django-tasks-db. One stands for all kinds, because its workers do not search by name."""

from django_tasks import task

from bench.harness import backlog


@task()
def nap(path: str, number: int, seconds: float) -> int:
    """Note the start, and wait."""
    return backlog.nap(path, number, seconds)
