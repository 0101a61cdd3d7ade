"""Get a real MySQL server, in the first way that works.

`orbit.sandbox` exports the public names. This package only knows servers and databases, not the platform.
"""
