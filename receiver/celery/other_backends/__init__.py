"""What only serves a task that has another result backend than ours, or none.

reporting        makes the task's result for Orbit
django_results   lets django-celery-results wait for MySQL
"""
