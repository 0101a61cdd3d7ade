from tests.support.receiver.notes_shop import shop  # noqa: F401 - a fixture
