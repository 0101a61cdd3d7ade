"""The Django app for "Tasks" in the admin: add "receiver.django.dashboard" to INSTALLED_APPS.

apps          checks what the app needs
models        the two permissions
admin         the entry in the admin, and who may open it
views         gives a request to `receiver.dashboard`, and puts the answer into the admin's frame

A process only imports `views` when somebody opens the pages.
"""
