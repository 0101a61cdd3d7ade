from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application

wsgi, asgi = get_wsgi_application(), get_asgi_application()

# As a site that sends tasks does. With --preload, this happens before the fork.
import receiver.celery  # noqa: E402, F401
