import pytest

from tests.compat.releases import RELEASES, extract


@pytest.fixture(scope="session", params=RELEASES)
def release(request, tmp_path_factory):
    try:
        return extract(request.param, tmp_path_factory.mktemp(request.param, numbered=False))
    except LookupError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None
