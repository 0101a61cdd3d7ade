"""The mix for django-tasks-db. One task stands for all kinds, because its workers do not search by a task's name."""

from django_tasks import task

from bench.harness.mix import KINDS


@task()
def run_kind(kind: str) -> bool:
    """Do the work of this kind."""
    return KINDS[kind]({})
