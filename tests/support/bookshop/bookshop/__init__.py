"""A Celery application with names as a real one has them, for the pages and their screenshots."""
