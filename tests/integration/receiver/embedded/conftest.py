from tests.support.receiver.embedded import embedded, own_database  # noqa: F401 - fixtures
