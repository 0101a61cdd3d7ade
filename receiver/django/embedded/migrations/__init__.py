"""Django's migrations for an embedded Orbit. Each is named after the revision that was the newest when it was added."""
