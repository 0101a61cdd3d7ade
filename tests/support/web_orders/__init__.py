"""A shop that takes orders with FastAPI or Flask, and ships them with a Celery task."""
