"""The Django app for an embedded Orbit: add "receiver.django.embedded" to INSTALLED_APPS, after "receiver.django".

apps          checks that the other app is installed too, and lets one `migrate` start Orbit's installer only once
migrations/   one for each release that changes Orbit's tables, so that `migrate` and `showmigrations` know of it
tables        what each of them does
"""
