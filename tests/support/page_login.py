"""The password that the tests give to pages, in the forms that clients need."""

PASSWORD = "a password of some length"
AUTH = ("me", PASSWORD)
"""For httpx."""
LOGIN = {"username": "me", "password": PASSWORD}
"""For a browser."""
