from tests.support.receiver.fixtures.history import history  # noqa: F401 - a fixture
