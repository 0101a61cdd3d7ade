class ToOther:
    """Keeps the entries of django-celery-beat in the database `other`."""

    def db_for_write(self, model, **_):
        return "other" if model._meta.app_label == "django_celery_beat" else None
