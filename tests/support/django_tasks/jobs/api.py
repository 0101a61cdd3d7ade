"""The package that the site uses: SITE_TASKS, else Django's own if it has one."""
# ruff: noqa: F401 - for the site's other modules

import os

import django

if os.environ.get("SITE_TASKS", "django.tasks") == "django.tasks" and django.VERSION >= (6,):
    from django.tasks import default_task_backend, signals, task, task_backends
    from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
else:
    from django_tasks import default_task_backend, signals, task, task_backends
    from django_tasks.exceptions import InvalidTaskBackendError as InvalidTaskBackend
    from django_tasks.exceptions import InvalidTaskError as InvalidTask
    from django_tasks.exceptions import TaskResultDoesNotExist
