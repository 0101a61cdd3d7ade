"""Support for Celery apps that have another result backend than ours, or none.

reporting        runs a task, and makes its result for Orbit
plain_results    keeps the outcomes of encrypted tasks from such a backend
django_results   lets django-celery-results wait until MySQL is available again
"""
