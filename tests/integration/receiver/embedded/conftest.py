from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures
