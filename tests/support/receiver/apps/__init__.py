"""Applications built on `receiver.App`, whose tasks the tests run. Some have a Celery app with the same tasks."""
