from tests.support.receiver.fixtures.notes_shop import shop  # noqa: F401 - a fixture
