"""What only serves a task that has another result backend than ours, or none.

django_results   lets django-celery-results wait for MySQL
"""
