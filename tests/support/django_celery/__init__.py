"""A Django site with Celery, django-celery-results and an embedded Orbit. SITE_SETTINGS has further settings."""
