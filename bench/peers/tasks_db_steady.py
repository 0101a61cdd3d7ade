"""The empty task for django-tasks-db. One stands for all kinds, because its workers do not search by a task's name."""

from django_tasks import task

from bench.harness.arrivals import note_start


@task()
def empty(path: str, number: int) -> int:
    """Note the start."""
    return note_start(path, number)
