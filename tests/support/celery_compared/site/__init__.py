"""The application with Django, laid out as Celery's guide says."""

from tests.support.celery_compared.site.app import app as celery_app

__all__ = ["celery_app"]
