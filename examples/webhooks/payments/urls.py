from django.urls import path

from . import views

urlpatterns = [path("stripe/", views.stripe_webhook)]
