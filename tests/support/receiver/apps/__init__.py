"""Applications built on `receiver.App`, whose tasks the tests run. Some modules also have a Celery app."""
