"""Where a traceback opens on a page."""

import pytest

from orbit.page.tracebacks import split_traceback
from tests.support.checkout import ROOT

PACKAGES = "/opt/venv/lib/python3.12/site-packages"
FRAMEWORKS = [
    f"{PACKAGES}/celery/app/trace.py",
    f"{ROOT}/receiver/receipts/call.py",
    "/usr/lib/python3.12/contextlib.py",
]


def traceback(*paths):
    frames = "".join(f'  File "{path}", line 5, in run\n    call()\n' for path in paths)
    return f"Traceback (most recent call last):\n{frames}KeyError: 'USD'\n"


@pytest.mark.parametrize("own", ["/srv/shop/money.py", "/srv/receiver/money.py", f"{PACKAGES}/shop/money.py"])
def test_it_opens_at_the_first_own_frame(own):
    text = traceback(*FRAMEWORKS, own, f"{PACKAGES}/django/db/utils.py", own)
    before, rest = split_traceback(text)
    assert (before + rest, before.count("File"), rest.split('"')[1]) == (text, 3, own)


def test_a_cause_inside_a_library_is_skipped():
    text = traceback(f"{PACKAGES}/urllib3/connection.py") + "\n" + traceback(*FRAMEWORKS, "/srv/money.py")
    assert split_traceback(text)[1].startswith('  File "/srv/money.py"')


@pytest.mark.parametrize("text", ["", "no frames", traceback(*FRAMEWORKS), traceback("/srv/money.py", *FRAMEWORKS)])
def test_nothing_else_is_folded(text):
    assert split_traceback(text) == ("", text)
