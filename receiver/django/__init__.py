"""The Django app: add "receiver.django" to INSTALLED_APPS.

apps          switches the lending on
lending       gives Django's ORM the transaction of the event
config        the receiver's settings from Django's; the only module that works without Django
management/   `manage.py receiver`
outbox        submits a task inside `atomic`
migrations/   the receiver's tables, which `tables` creates
"""

__all__ = ["outbox"]
