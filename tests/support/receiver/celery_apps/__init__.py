"""Celery applications whose tasks the tests run, most of them with `receiver work`."""
