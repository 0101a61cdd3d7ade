"""Find the application's first frame in the text of a traceback, so that a page can fold what comes before. No I/O."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

# In an exception group, each line begins with a bar.
_FRAME: Final = re.compile(r'^[ |]+File "(?P<path>.+)", line \d+', re.MULTILINE)
_ROOT: Final = re.escape(str(Path(__file__).parents[2]).rstrip("/"))
_PYTHON_OR_OURS: Final = rf"^<|/lib(64)?/python3[^/]*/(?!(site|dist)-packages/)|^{_ROOT}/(orbit|receiver)/"
_ANY_LIBRARY: Final = re.compile(rf"{_PYTHON_OR_OURS}|/(site|dist)-packages/")
_KNOWN_LIBRARY: Final = re.compile(
    rf"{_PYTHON_OR_OURS}|-packages/(orbit|receiver|celery|django|django_tasks|asgiref|sqlalchemy|pymysql|MySQLdb)/"
)


def split_traceback(text: str) -> tuple[str, str]:
    """Return the text before the application's first frame, and the rest. If no frame precedes it, the first is empty.

    The text can come from another machine, so only its paths tell. If all are those of installed packages, the
    application is installed too, and only the libraries that we know are skipped.
    """
    frames = list(_FRAME.finditer(text))
    for library in (_ANY_LIBRARY, _KNOWN_LIBRARY):
        for frame in frames:
            if not library.search(frame["path"]):
                start = 0 if frame is frames[0] else frame.start()
                return text[:start], text[start:]
    return "", text
