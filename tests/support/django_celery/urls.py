from tests.support.django_celery.tasks import note

note.delay("urls")
urlpatterns = []
